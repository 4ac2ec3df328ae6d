//! Compares an automatic repair with `kvorumctl member replace`. Three members have a quarter of `--keys` values of
//! 3,900 bytes, which is 1 GB by default, and take 1,000 puts a second. `kvorumctl` must be in the server's folder.

use std::process::Command;
use std::time::{Duration, Instant};

use kvorum_testkit::process::Member;
use kvorum_testkit::{damage, tools};

use super::recovery::RECOVERY_TIME_MAX;
use super::{Case, beside, large};
use crate::cluster::Cluster;
use crate::figures::{Figure, Row};
use crate::requests::{self, PUT};
use crate::server::Server;
use crate::trial::Trial;

/// The value that gets damaged. It is the newest, so a start reads the whole database before it finds the damage.
const VICTIM: &[u8] = b"the value of which one bit flips";

const REPAIR_CHECK: Duration = Duration::from_millis(20);

pub const CASE: Case =
    Case { name: "repair", about: "a member with 1 GB repairs itself, or is replaced", floor: false, run };

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let mut cluster = Cluster::start(trial)?;
    let members = cluster.initial_cluster();
    let leader = cluster.leader()?;
    cluster.members.swap(0, leader);
    let [leader, replaced, repaired] = &mut cluster.members[..] else { unreachable!("a cluster has three members") };

    trial.fill(leader, requests::fill_in_transactions("repair/", trial.keys.div_ceil(4), large::VALUE_BYTES))?;
    trial.call(leader, PUT, requests::put_body("victim".into(), VICTIM.into()))?;
    beside::settle();

    repaired.stop()?;
    damage::flip_bit(&repaired.member.folder().join("data"), VICTIM);
    repaired.member.set_environment(vec![("KVORUM_AUTO_REPAIR".to_owned(), "true".into())]);
    let repair_time = time_under_load(trial, leader, || repair(&mut repaired.member))?;

    replaced.stop()?;
    // The old data stay, as in a repair. Deleting them would free memory, which a virtual machine reuses much faster.
    let folder = replaced.member.folder();
    std::fs::rename(folder.join("data"), folder.join("old-data")).map_err(|error| error.to_string())?;
    replaced.member.set_initial_cluster(members, true);
    let replace_time = time_under_load(trial, leader, || replace(trial, leader, &mut replaced.member))?;

    let row = |label, time: Duration| Row::new(label).with(Figure::UntilFinished, time.as_secs_f64());
    Ok(vec![row("a repair, from the start on a damaged database", repair_time), row("member replace", replace_time)])
}

fn time_under_load(
    trial: &Trial,
    leader: &Server,
    work: impl FnOnce() -> Result<(), String>,
) -> Result<Duration, String> {
    // The members must have been connected for five seconds before the cluster accepts a change of membership.
    std::thread::sleep(Duration::from_secs(5));
    beside::during(trial, leader, work).map(|(measured, ())| measured.elapsed())
}

fn repair(member: &mut Member) -> Result<(), String> {
    let began = Instant::now();
    member.launch()?;
    while !member.log().contains("the repair of this member is complete") {
        if began.elapsed() > RECOVERY_TIME_MAX || !member.is_running() {
            return Err(format!("the member was not repaired: {}", member.log()));
        }
        std::thread::sleep(REPAIR_CHECK);
    }
    Ok(())
}

fn replace(trial: &Trial, leader: &Server, member: &mut Member) -> Result<(), String> {
    let name = member.name.clone();
    let command = || {
        let mut command = Command::new(trial.program.path.with_file_name("kvorumctl"));
        // kvorumctl keeps its plan in the home directory.
        command.env_clear().env("HOME", leader.member.folder().path());
        command.args(["--endpoints", leader.member.url(), "member", "replace", &name]);
        command
    };
    tools::run(command().arg("--no-wait"))?;
    member.launch()?;
    tools::run(&mut command()).map(drop)
}
