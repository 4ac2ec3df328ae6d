//! Mistakes on the way to a cluster on two machines, which are network namespaces joined by a cable. On localhost,
//! every address is the machine's own and in every certificate, so no start fails in these ways.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use kvorum_testkit::command;
use kvorum_testkit::process::Member;
use kvorum_testkit::wait;
use kvorum_testkit::{Folder, tools};

/// A network namespace, which lives as long as this process.
struct Machine(Child);

impl Machine {
    /// The machines 10.77.0.1 and 10.77.0.2.
    fn pair() -> Result<[Self; 2], String> {
        tools::program("ip").and(tools::program("nsenter"))?;
        tools::run(Command::new(tools::program("unshare")?).args(["-n", "true"]))?;
        let pair = [Self::new(), Self::new()];
        pair[0].ip(&format!("link add cable type veth peer name cable netns {}", pair[1].0.id()))?;
        for (machine, address) in pair.iter().zip(["10.77.0.1/24", "10.77.0.2/24"]) {
            for line in [&format!("address add {address} dev cable"), "link set cable up", "link set lo up"] {
                machine.ip(line)?;
            }
        }
        Ok(pair)
    }

    fn new() -> Self {
        // `cat` ends when the test closes its input.
        let machine = Self(Command::new("unshare").args(["-n", "cat"]).stdin(Stdio::piped()).spawn().expect("it runs"));
        let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/net")).expect("a namespace");
        wait::run(wait::eventually(|| namespace(&machine.0.id().to_string()) != namespace("self")));
        machine
    }

    /// The arguments with which `nsenter` runs a program on this machine.
    fn arguments(&self, program: &Path) -> [String; 2] {
        [format!("--net=/proc/{}/ns/net", self.0.id()), program.display().to_string()]
    }

    fn command(&self, program: &Path, line: &str) -> Command {
        let mut command = command::of(Path::new("nsenter"));
        command.args(self.arguments(program)).args(line.split_whitespace());
        command
    }

    fn ip(&self, line: &str) -> Result<String, String> {
        tools::run(&mut self.command(&tools::program("ip")?, line))
    }

    /// The member `name` with the address `host`. Later flags in `more` override earlier ones.
    fn member(&self, folder: &Folder, name: &str, host: &str, more: &str) -> Member {
        let flags = format!(
            "--name={name} --certs-dir={} --listen-client-urls=https://0.0.0.0:2379 \
             --advertise-client-urls=https://{host}:2379 --listen-peer-urls=https://0.0.0.0:2380 \
             --initial-advertise-peer-urls=https://{host}:2380 {more}",
            folder.file("certs")
        );
        let mut member = Member::prepare(&tools::kvorum(), &flags.split_whitespace().collect::<Vec<_>>());
        member.set_program(Path::new("nsenter"), &self.arguments(&tools::kvorum()).each_ref().map(String::as_str));
        member
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Waiting closes the input first.
        self.0.wait().ok();
    }
}

#[test]
fn the_last_line_of_a_failed_start_names_the_remedy() {
    const FIRST: &str = "m1=https://10.77.0.1:2380";
    let Some([first, second]) = tools::or_skip(Machine::pair()) else { return };
    let folder = Folder::new();
    let create = |members: &str| {
        let arguments = ["certs", "create", "--certs-dir", &folder.file("certs"), "--users=root", "--members", members];
        tools::run(command::kvorumutl().args(arguments)).expect("certificates");
    };
    let joiner = |more: &str| {
        let flags =
            format!("--initial-cluster-state=existing --initial-cluster={FIRST},m2=https://10.77.0.2:2380 {more}");
        second.member(&folder, "m2", "10.77.0.2", &flags)
    };
    let assert_hint = |more: &str, part: &str| {
        let mut member = joiner(more);
        member.restart().expect_err(more);
        let log = member.log();
        let last: serde_json::Value = serde_json::from_str(log.lines().last().expect("a line")).expect("JSON");
        assert!(last["hint"].as_str().is_some_and(|hint| hint.contains(part)), "{more}: {last}");
    };

    // The certificate of m2 has the address of the machine on which it ran before.
    create("m1=10.77.0.1,m2=10.77.0.9");
    assert_hint("--listen-peer-urls=https://m2:2380", "0.0.0.0");
    assert_hint("--listen-peer-urls=https://10.77.0.9:2380", "an IP address of this machine");
    assert_hint("", "Check that they run");

    let mut founder = first.member(&folder, "m1", "10.77.0.1", &format!("--initial-cluster={FIRST}"));
    founder.restart().expect("the first member starts");
    assert_hint("", "--members m2=ADDRESS");
    assert!(founder.log().contains("rejected connection"));

    create("m2=10.77.0.2");
    let add = "member add m2 --learner --peer-urls=https://10.77.0.2:2380";
    assert_hint("", add);
    let line = format!("--endpoints=10.77.0.1:2379 --certs-dir={} --command-timeout=1m {add}", folder.file("certs"));
    tools::run(&mut second.command(&tools::kvorumctl(), &line)).expect("the learner is added");

    let listed_too_early = format!("--initial-cluster={FIRST},m2=https://10.77.0.2:2380,m3=https://10.77.0.3:2380");
    assert_hint(&listed_too_early, "use `--initial-cluster m");
    joiner("").restart().expect("the member joins");
}
