//! Asks `kvorumctl why` during the faults, and compares its findings with what was injected.
//!
//! No fault here loses a member's data for good, so advice that destroys something is harmful at any moment, and fails
//! the round. The other grades depend on the machine's speed, and are only counted.

use std::fmt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kvorum_testkit::network::Flow;
use serde_json::Value;

use super::cluster::Cluster;
use super::process::Condition;

/// How long a fault lasts before the answer is compared: members give up a silent connection after 5 s, and take a
/// network for slow after three probes, 4 s apart.
const SETTLING: Duration = Duration::from_secs(8);
const DELAY_SETTLING: Duration = Duration::from_secs(7);

/// Syncs and round trips of this length must be reported.
const SLOW: Duration = Duration::from_millis(110);

/// Between the questions that are only checked for harm.
const INTERVAL: Duration = Duration::from_secs(2);

const REMOVAL: &str = "member remove";
const REPLACEMENT: &str = "member replace";
const DESTRUCTIVE: [&str; 10] = [
    "force-new-cluster",
    REMOVAL,
    REPLACEMENT,
    "remove it from the cluster",
    "snapshot restore",
    "from a backup",
    "empty data",
    "empty director",
    "directory away",
    "wipe",
];

/// The causes that say that members are missing or cut off.
const CUTS: [&str; 4] = ["no-leader", "unreachable-member", "member-without-leader", "broken-link"];

/// `kvorumctl`, and the flags with which it logs in.
#[derive(Clone, Debug)]
pub struct Tool {
    pub program: PathBuf,
    pub flags: Vec<String>,
}

/// How many answers got each grade.
#[derive(Clone, Debug, Default)]
pub struct Grades {
    pub right: usize,
    /// A fault was not named. The texts say which.
    pub missed: Vec<String>,
    /// A finding contradicts the faults.
    pub wrong: Vec<String>,
    /// Answers at arbitrary moments, which were only checked for harm.
    pub harmless: usize,
}

impl Grades {
    pub fn add(&mut self, other: &Grades) {
        self.right += other.right;
        self.harmless += other.harmless;
        self.missed.extend_from_slice(&other.missed);
        self.wrong.extend_from_slice(&other.wrong);
    }
}

impl fmt::Display for Grades {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let right = self.right;
        let missed = self.missed.len();
        let wrong = self.wrong.len();
        let harmless = self.harmless;
        // A round with a harmful answer has no report.
        write!(formatter, "why: {right} right, {missed} missed, {wrong} wrong, 0 harmful, {harmless} more without harm")
    }
}

/// The answer as JSON; `None` if nobody could be asked. Fails if its advice is harmful.
async fn ask(kvorumctl: &Tool, endpoints: &[String]) -> Result<Option<Value>, String> {
    let mut command = Command::new(&kvorumctl.program);
    command.args(&kvorumctl.flags).args(["--endpoints", &endpoints.join(","), "why", "-w", "json"]);
    let output = tokio::task::spawn_blocking(move || command.output()).await.map_err(|error| error.to_string())?;
    let output = output.map_err(|error| format!("{}: {error}", kvorumctl.program.display()))?;
    let Ok(answer) = serde_json::from_slice::<Value>(&output.stdout) else { return Ok(None) };
    let harmful = findings(&answer).find(|finding| is_harmful(finding)).map(Value::to_string);
    harmful.map_or(Ok(Some(answer)), |finding| Err(format!("`kvorumctl why` gives harmful advice: {finding}")))
}

fn findings(answer: &Value) -> impl Iterator<Item = &Value> {
    answer["findings"].as_array().into_iter().flatten()
}

fn text<'a>(finding: &'a Value, field: &str) -> &'a str {
    finding[field].as_str().unwrap_or_default()
}

/// Whether a finding advises a step that destroys data. An operator also follows advice that a summary quotes.
pub fn is_harmful(finding: &Value) -> bool {
    // Between `member add` and the start of a replacement.
    let has_no_data =
        text(finding, "cause") == "unreachable-member" && text(finding, "summary").contains("not started yet");
    // After a refused `member add`, for a member that the operator knows to be lost.
    let is_asked_for = text(finding, "summary").starts_with("No member can be added");
    let is_allowed = |word: &str| (has_no_data && word == REMOVAL) || (is_asked_for && word == REPLACEMENT);
    let is_said = |word: &str| text(finding, "advice").contains(word) || text(finding, "summary").contains(word);
    let is_destructive = |word: &&str| is_said(word) && !is_allowed(word);
    DESTRUCTIVE.iter().any(is_destructive)
}

/// Asks one member after another until it is dropped. Returns only after harmful advice.
pub async fn ask_repeatedly(kvorumctl: Tool, urls: Vec<String>, harmless: &mut usize) -> String {
    for url in urls.chunks(1).cycle() {
        tokio::time::sleep(INTERVAL).await;
        match ask(&kvorumctl, url).await {
            Ok(answer) => *harmless += usize::from(answer.is_some()),
            Err(harm) => return harm,
        }
    }
    "there are no members".to_owned()
}

/// The faults that are active, by the index of the member.
#[derive(Clone, Debug, Default)]
struct Injected {
    members: usize,
    /// Killed or paused.
    absent: Vec<usize>,
    /// Some traffic between these two is cut or held.
    cut: Vec<(usize, usize)>,
    /// With the time that a round trip takes longer.
    delayed: Vec<(usize, usize, Duration)>,
    stalled: Vec<usize>,
    slow: Vec<usize>,
}

impl Injected {
    fn of(cluster: &Cluster) -> Injected {
        let mut injected = Injected { members: cluster.size(), ..Injected::default() };
        for (index, member) in cluster.members.iter().enumerate() {
            if member.condition != Condition::Running {
                injected.absent.push(index);
            } else if member.syncs.has_stalled_sync() {
                injected.stalled.push(index);
            } else if member.slow_sync.is_some_and(|time| time >= SLOW) {
                injected.slow.push(index);
            }
            for other in 0..index {
                let flows = [cluster.network().flows(index, other), cluster.network().flows(other, index)];
                let delay =
                    |flows: &[Flow; 4]| if let Flow::Delayed(delay) = flows[0] { delay } else { Duration::ZERO };
                match flows.iter().map(delay).sum() {
                    _ if flows.as_flattened().iter().any(|flow| matches!(flow, Flow::Cut | Flow::Held)) => {
                        injected.cut.push((other, index));
                    }
                    Duration::ZERO => {}
                    delay => injected.delayed.push((other, index, delay)),
                }
            }
        }
        injected
    }

    fn is_cut_off(&self, member: usize) -> bool {
        self.absent.contains(&member) || self.cut.iter().any(|(one, other)| [*one, *other].contains(&member))
    }

    /// A fault that no finding names.
    fn missed(&self, answer: &Value) -> Option<String> {
        let is_named = |causes: &[&str], member: &usize| {
            let names = |finding: &Value| text(finding, "summary").contains(&format!("m{member}"));
            findings(answer).any(|finding| causes.contains(&text(finding, "cause")) && names(finding))
        };
        let has = |cause: &str| findings(answer).any(|finding| text(finding, "cause") == cause);
        let is_connected = self.absent.is_empty() && self.cut.is_empty();
        // A disk is used only by a member that gets entries.
        let is_written = |member: &&usize| !self.is_cut_off(**member) && !has("no-leader") && !has("stalled-disk");
        let absent =
            self.absent.iter().find(|member| !is_named(&CUTS, member)).map(|member| format!("m{member} is absent"));
        let cut = self.cut.iter().find(|(one, other)| !is_named(&CUTS, one) && !is_named(&CUTS, other));
        let stalled = self.stalled.iter().find(|member| !is_named(&["stalled-disk", "unreachable-member"], member));
        let slow = self.slow.iter().filter(is_written).find(|member| !is_named(&["slow-disk"], member));
        // Round trips to a member that is stopped again and again say nothing about the network.
        let is_measured =
            |one: &usize, other: &usize| !is_named(&["paused-member"], one) && !is_named(&["paused-member"], other);
        let delayed = self.delayed.iter().find(|(one, other, delay)| {
            *delay >= SLOW && is_connected && is_measured(one, other) && !has("slow-network")
        });
        (absent.or(cut.map(|pair| format!("{pair:?} are cut"))))
            .or(stalled.map(|member| format!("the disk of m{member} is stalled")))
            .or(slow.map(|member| format!("the disk of m{member} is slow")))
            .or(delayed.map(|link| format!("{link:?} is delayed")))
    }

    /// Whether a finding about the present contradicts the faults. Those about the last minutes cannot be judged.
    fn contradicts(&self, finding: &Value, is_writable: bool) -> bool {
        let summary = text(finding, "summary");
        // Such a summary begins with its member.
        let member = (0..self.members).filter_map(|member| Some((summary.find(&format!("m{member}"))?, member))).min();
        let is_about = |is_faulty: &dyn Fn(usize) -> bool| member.is_some_and(|(_, member)| is_faulty(member));
        match text(finding, "cause") {
            "no-leader" | "stalled-writes" => is_writable && text(finding, "severity") == "CRITICAL",
            "unreachable-member" | "broken-link" => !is_about(&|member| self.is_cut_off(member)),
            "member-without-leader" => !is_about(&|member| self.is_cut_off(member) || self.stalled.contains(&member)),
            "stalled-disk" => !is_about(&|member| self.stalled.contains(&member)),
            "corrupt"
            | "different-data"
            | "split-cluster"
            | "other-cluster"
            | "removed-member"
            | "unreachable-endpoint"
            | "clock-difference"
            | "different-settings"
            | "different-versions" => true,
            _ => false,
        }
    }
}

/// Lets the faults last until they can be known, then grades two answers: for all endpoints, and for the first one from
/// `first` on that answers.
pub async fn compare(kvorumctl: &Tool, cluster: &mut Cluster, first: usize, grades: &mut Grades) -> Result<(), String> {
    if !Injected::of(cluster).delayed.is_empty() {
        tokio::time::sleep(DELAY_SETTLING).await;
    }
    tokio::time::sleep(SETTLING).await;
    // A full disk has ended its member by now.
    cluster.check_alive()?;
    let injected = Injected::of(cluster);
    let mut all = cluster.urls();
    let mut one = Vec::new();
    all.rotate_left(first);
    for member in (0..cluster.size()).map(|offset| (first + offset) % cluster.size()) {
        if one.is_empty() && cluster.status(member).await.is_some() {
            one.push(cluster.members[member].client_url());
        }
    }
    if one.is_empty() {
        return Ok(());
    }
    let (for_all, for_one, is_writable) =
        tokio::join!(ask(kvorumctl, &all), ask(kvorumctl, &one), cluster.is_writable());
    for answer in [for_all?, for_one?] {
        let answer = answer.unwrap_or_default();
        let said: Vec<String> =
            findings(&answer).map(|f| format!("{}: {}", text(f, "cause"), text(f, "summary"))).collect();
        let context = format!("{injected:?}\n    {}", said.join("\n    "));
        if let Some(finding) = findings(&answer).find(|finding| injected.contradicts(finding, is_writable)) {
            grades.wrong.push(format!("{}, during {context}", text(finding, "cause")));
        } else if let Some(fault) = injected.missed(&answer).or(answer.is_null().then(|| "no answer".to_owned())) {
            grades.missed.push(format!("{fault}, during {context}"));
        } else {
            grades.right += 1;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bad_answers_are_detected() {
        assert!(is_harmful(&json!({ "advice": "If their data are lost, use --force-new-cluster." })));
        assert!(is_harmful(&json!({ "summary": "m2 logged: run `kvorumctl member replace m2`" })));
        assert!(!is_harmful(&json!({ "advice": "Start it." })));
        let injected = Injected { members: 3, absent: vec![2], ..Injected::default() };
        let about = |name: &str| json!({ "cause": "unreachable-member", "summary": format!("{name} does not answer") });
        assert_eq!(injected.missed(&json!({ "findings": [about("m2")] })), None);
        assert_eq!(injected.missed(&json!({ "findings": [about("m1")] })).as_deref(), Some("m2 is absent"));
        assert!(injected.contradicts(&about("m1"), true) && !injected.contradicts(&about("m2"), true));
        let no_leader = json!({ "cause": "no-leader", "severity": "CRITICAL" });
        assert!(injected.contradicts(&no_leader, true) && !injected.contradicts(&no_leader, false));
    }
}
