//! What a replacement shall achieve, and the file in which it outlasts an interruption: between the removal and the
//! addition, the cluster knows neither the name nor the peer URLs. The file is on this machine, so that nothing is
//! written among the users' keys, which an alarm may also forbid.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use kvorum_base::golang::parse_uint;
use kvorum_client::MemberId;
use kvorum_client::response::Member;
use serde::{Deserialize, Serialize};

use crate::ctl::member::changes::normal_urls;
use crate::print::write_private_file;

/// For so long, the same command counts as a repetition, and not as the wish to replace the new member too.
const RECENT_TIME_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    pub name: String,
    /// `None` if another run has removed it.
    pub old_id: Option<u64>,
    /// Those of the new member.
    pub peer_urls: Vec<String>,
    pub began: SystemTime,
}

impl Plan {
    /// The last plan for this name or id whose old member is gone.
    pub fn load(cluster_id: u64, operand: &str, members: &[Member]) -> Option<Self> {
        let id = parse_uint(operand, 16).ok();
        let is_meant = |plan: &Self| plan.name == operand || (id.is_some() && plan.old_id == id);
        let plan = load_all(cluster_id).into_iter().rfind(is_meant)?;
        members.iter().all(|member| Some(member.id) != plan.old_id).then_some(plan)
    }

    pub fn save(&self, cluster_id: u64) -> io::Result<()> {
        let mut plans = load_all(cluster_id);
        plans.retain(|plan| plan.name != self.name);
        plans.push(self.clone());
        let path = path(cluster_id).ok_or_else(|| io::Error::other("HOME is not set"))?;
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        write_private_file(&path, &serde_json::to_vec(&plans)?)
    }

    pub fn old_id(&self) -> Option<MemberId> {
        self.old_id.map(MemberId)
    }

    pub fn is_recent(&self) -> bool {
        !self.began.elapsed().is_ok_and(|age| age > RECENT_TIME_MAX)
    }

    /// Whether this is the new member.
    pub fn is_met_by(&self, member: &Member) -> bool {
        Some(member.id) != self.old_id && normal_urls(&member.peer_urls) == normal_urls(&self.peer_urls)
    }
}

/// A file that is missing or damaged has no plans: the command then does only what the member list justifies.
fn load_all(cluster_id: u64) -> Vec<Plan> {
    let bytes = path(cluster_id).and_then(|path| std::fs::read(path).ok());
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

fn path(cluster_id: u64) -> Option<PathBuf> {
    let folder = |variable| std::env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from);
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")))?;
    Some(state.join(format!("kvorumctl/replacements-{cluster_id:x}.json")))
}
