//! The page `/debug/vars`, in the layout of Go's `expvar`. Anybody may read it, so it has no arguments of the command
//! line, which may contain passwords.

use kvorum_api::MemberId;
use kvorum_base::ids::to_hex;
use kvorum_member::core::Core;
use kvorum_node::{Consensus, Role};
use rustix::process::{Resource, getrlimit};
use serde_json::{Map, Value, json};

pub fn render(core: &Core) -> String {
    let program = std::env::args_os().next().unwrap_or_default();
    let command_line = json!([program.to_string_lossy()]);
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let status = raft_status(core.raft().consensus());
    format!("{{\n\"cmdline\": {command_line},\n\"file_descriptor_limit\": {limit},\n\"raft.status\": {status}\n}}\n")
}

fn raft_status(consensus: &Consensus) -> Value {
    let progress = consensus.progress().into_iter().map(|member| {
        let state = match (member.in_snapshot, member.is_probed) {
            (true, _) => "StateSnapshot",
            (false, true) => "StateProbe",
            (false, false) => "StateReplicate",
        };
        (to_hex(member.member_id), json!({ "match": member.matched, "next": member.next, "state": state }))
    });
    json!({
        "id": to_hex(consensus.id()),
        "term": consensus.term(),
        "vote": to_hex(MemberId::to_wire(consensus.vote())),
        "commit": consensus.commit_index(),
        "lead": to_hex(MemberId::to_wire(consensus.leader())),
        "raftState": match consensus.role() {
            Role::Follower => "StateFollower",
            Role::Candidate => "StateCandidate",
            Role::Leader => "StateLeader",
        },
        "applied": consensus.applied_index(),
        "progress": progress.collect::<Map<_, _>>(),
        "leadtransferee": to_hex(MemberId::to_wire(consensus.transferee())),
    })
}
