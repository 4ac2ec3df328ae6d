//! The chapters of the year: what the operator does in each. The commands are the same for etcd and Kvorum.

use std::fmt;
use std::process::Command;

use kvorum_testkit::certificates::{Authority, write};
use kvorum_testkit::process::{Cluster, Member};
use kvorum_testkit::tools;

use crate::operator::{Operator, Typed};
use crate::programs::{Programs, name};

/// Size of the values that fill the database, below the limit for requests.
const FILLING_BYTES: usize = 1_000_000;

/// More values than any quota here can hold.
const FILLINGS_MAX: usize = 5_000;

/// A chapter of the year, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Chapter {
    Form,
    Grow,
    /// Early, so that the other chapters try the new programs, on data of the old ones.
    Upgrade,
    Replace,
    Rotate,
    Restore,
    Fill,
    LoseQuorum,
    VisitEtcd,
}

impl Chapter {
    pub const ALL: [Chapter; 9] = [
        Chapter::Form,
        Chapter::Grow,
        Chapter::Upgrade,
        Chapter::Replace,
        Chapter::Rotate,
        Chapter::Restore,
        Chapter::Fill,
        Chapter::LoseQuorum,
        Chapter::VisitEtcd,
    ];
}

impl fmt::Display for Chapter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Chapter::Form => "form a cluster of three members with TLS",
            Chapter::Grow => "grow to five members",
            Chapter::Replace => "replace a member that lost its disk",
            Chapter::Rotate => "replace all certificates and their authority",
            Chapter::Restore => "save a snapshot and restore it into another cluster",
            Chapter::Fill => "fill the database to its quota and recover",
            Chapter::Upgrade => "upgrade the members one by one",
            Chapter::LoseQuorum => "lose four of five members and force a new cluster",
            Chapter::VisitEtcd => "move to etcd and back, member by member",
        })
    }
}

/// Programs that the operator changes to.
#[derive(Clone, Debug)]
pub struct Changes {
    /// Those after the upgrade.
    pub upgraded: Programs,
    /// The etcd to visit in the last chapter.
    pub etcd: Option<Programs>,
}

impl Operator {
    /// Does the work of a chapter.
    ///
    /// # Panics
    /// If a step fails.
    pub fn perform(&mut self, chapter: Chapter, changes: &Changes) {
        match chapter {
            Chapter::Form => self.form(),
            Chapter::Grow => ["m4", "m5"].iter().for_each(|name| {
                let machine = self.prepare(name);
                self.grow(machine);
            }),
            Chapter::Replace => self.replace(),
            Chapter::Rotate => self.rotate(),
            Chapter::Restore => self.restore(),
            Chapter::Fill => self.fill_and_recover(),
            Chapter::Upgrade => self.upgrade(&changes.upgraded),
            Chapter::LoseQuorum => self.lose_quorum(),
            Chapter::VisitEtcd => self.visit(changes.etcd.as_ref().expect("the chapter is skipped without an etcd")),
        }
    }

    fn form(&mut self) {
        let Programs { server, ctl, utl } = self.programs.clone();
        for (program, argument) in [(server, "--version"), (ctl, "version"), (utl, "version")] {
            let output = tools::run(Command::new(&program).arg(argument)).unwrap_or_else(|error| panic!("{error}"));
            let command = format!("{} {argument}", name(&program));
            self.typed.push(Typed { command, repeated: 0, output, refused: None });
        }
        for name in ["m1", "m2", "m3"] {
            let member = self.prepare(name);
            self.cluster.members.push(member);
        }
        self.cluster.start_together().unwrap_or_else(|error| panic!("{error}"));
        self.note("(start m1, m2 and m3)".to_owned());
        self.ctl_until_done(&["endpoint", "health", "--cluster"]);
    }

    fn grow(&mut self, machine: Member) {
        self.join(machine).expect("a member joins");
        self.ctl_until_done(&["endpoint", "health", "--cluster"]);
    }

    /// The supervisor starts the member again without its data, which it must refuse. Then the operator replaces it.
    fn replace(&mut self) {
        let index = self.cluster.index_of("m2");
        self.lose(index);
        let refusal = self.cluster.members[index].restart().expect_err("a member that lost its data does not start");
        self.typed.push(Typed {
            command: "(start m2 with an empty disk)".to_owned(),
            repeated: 0,
            output: refusal,
            refused: None,
        });
        std::fs::remove_dir_all(self.cluster.members[index].folder().join("data")).ok();
        if self.programs.is_kvorum() {
            let settings = self.ctl_until_done(&["member", "replace", "m2", "--no-wait", "--timeout=5m"]);
            self.start_with(index, &settings).expect("the new member starts");
            self.ctl_until_done(&["member", "replace", "m2", "--timeout=5m"]);
        } else {
            self.remove("m2").expect("the member is removed");
            let machine = self.cluster.members.remove(index);
            self.grow(machine);
        }
    }

    /// First everybody trusts the old and the new authority, then all get new certificates, then the old one is
    /// dropped.
    fn rotate(&mut self) {
        let old_files = ["client.crt", "client.key"].map(|name| {
            let old = self.file(&format!("old-{name}"));
            std::fs::copy(self.client_file(name), &old).expect("the file is copied");
            old.display().to_string()
        });
        let old = std::mem::replace(&mut self.authority, Authority::new("second authority"));
        let new = self.authority.pem().to_owned();
        self.trust(&(old.pem().to_owned() + &new));
        self.note("(add the new authority to ca.crt of all members and clients)".to_owned());
        self.load_authorities();
        self.renew_certificates();
        self.note("(replace the certificates of all members and clients)".to_owned());
        self.ctl_until_done(&["endpoint", "health", "--cluster"]);
        self.trust(&new);
        self.note("(remove the old authority from ca.crt of all members and clients)".to_owned());
        self.load_authorities();
        let [certificate, key] = old_files;
        let flags = [format!("--cert={certificate}"), format!("--key={key}")];
        let health = [flags[0].as_str(), flags[1].as_str(), "endpoint", "health"];
        self.ctl_until_refused(&health);
        // Members find each other with the new certificates.
        self.restart(0);
    }

    fn load_authorities(&mut self) {
        if !self.programs.reloads_authorities() {
            (0..self.cluster.size()).for_each(|index| self.restart(index));
        }
    }

    /// Restores a snapshot into three new members, which must have the same data as the cluster had.
    fn restore(&mut self) {
        let from = format!("--endpoints={}", self.cluster.members[0].url());
        let file = self.file("backup.db").display().to_string();
        self.ctl_until_done(&[&from, "snapshot", "save", &file]);
        self.utl(&["snapshot", "status", &file, "-w", "table"]);
        let status = self.utl(&["snapshot", "status", &file, "-w", "json"]);
        let status: serde_json::Value = serde_json::from_str(&status).expect("the status is JSON");
        let revision = format!("--rev={}", status["revision"]);
        let mut restored = Cluster::of(["r1", "r2", "r3"].map(|name| self.prepare(name)).into());
        self.restore_on(&restored.members, &file, &[]).expect("the snapshot is restored");
        restored.start_together().unwrap_or_else(|error| panic!("{error}"));
        let restored = &restored.members;
        self.note("(start r1, r2 and r3)".to_owned());
        let hashes = [self.cluster.members[0].url(), restored[0].url(), restored[1].url(), restored[2].url()]
            .map(|url| format!("--endpoints={url}"))
            .map(|endpoint| self.ctl_until_done(&[&endpoint, "endpoint", "hashkv", &revision, "-w", "fields"]))
            .map(|output| field(&output, "Hash"));
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "the restored members hold the same data: {hashes:?}");
    }

    /// A program writes until the database is full. The operator deletes its keys and frees the space.
    fn fill_and_recover(&mut self) {
        let value = write(&self.file(""), "value", vec![b'x'; FILLING_BYTES]);
        let ctl = self.programs.ctl.clone();
        let mut count = 0;
        let refusal = loop {
            count += 1;
            assert!(count < FILLINGS_MAX, "the quota is reached");
            match self.run(&ctl, &["put", &format!("junk/{count}")], Some(&value)) {
                Err(refusal) if refusal.contains("database space exceeded") => break refusal,
                _ => {}
            }
        };
        let command = format!("while {} put junk/$((n += 1)) < value; do :; done", name(&ctl));
        self.typed.push(Typed { command, repeated: 0, output: refusal, refused: None });
        self.ctl_until_done(&["endpoint", "status", "--cluster", "-w", "table"]);
        self.ctl_until_done(&["alarm", "list"]);
        self.ctl_until_done(&["del", "--prefix", "junk/"]);
        let status = self.ctl_until_done(&["endpoint", "status", "-w", "fields"]);
        drop(self.ctl_until(&["compact", &field(&status, "Revision"), "--physical"], "has been compacted"));
        self.ctl_until_done(&["defrag", "--cluster"]);
        self.ctl_until_done(&["alarm", "disarm"]);
        self.ctl_until_done(&["put", "recovered", "yes"]);
        let alarms = self.ctl_until_done(&["alarm", "list"]);
        assert_eq!(alarms.trim(), "", "no alarm is left");
    }

    fn upgrade(&mut self, programs: &Programs) {
        for index in 0..self.cluster.size() {
            self.cluster.members[index].set_program(&programs.server, &[]);
            self.note(format!("(install {} on {})", programs.name(), self.cluster.members[index].name));
            self.restart(index);
        }
        self.programs = programs.clone();
    }

    /// Two of five members fail, then two more. The last one has every acknowledged write, because the three remaining
    /// members had to confirm each of them. The operator makes it a cluster of its own, and adds two members again.
    fn lose_quorum(&mut self) {
        let status = self.ctl_until_done(&["endpoint", "status", "-w", "fields"]);
        let leader = format!("{:x}", field(&status, "Leader").parse::<u64>().expect("an id"));
        let names: Vec<String> = self.cluster.members.iter().map(|member| member.name.clone()).collect();
        let mut leading = Vec::new();
        let mut following = Vec::new();
        for name in names {
            if self.id(&name).expect("it is a member") == leader { &mut leading } else { &mut following }.push(name);
        }
        let survivor = following.pop().expect("four members follow");
        let mut machines = Vec::new();
        for (number, name) in following.iter().chain(&leading).enumerate() {
            let index = self.cluster.index_of(name);
            self.lose(index);
            machines.push(self.cluster.members.remove(index));
            if number == 1 {
                self.ctl_until_done(&["put", "two-members", "failed"]);
            }
        }
        assert_eq!(self.cluster.members[0].name, survivor);
        self.ctl_until_done(&["endpoint", "status", "-w", "table"]);
        self.stop(0);
        let flags = self.flags_in(self.cluster.members[0].folder());
        let forced = flags.iter().cloned().chain(["--force-new-cluster".to_owned()]).collect();
        self.cluster.members[0].set_flags(forced);
        self.note(format!("(add --force-new-cluster to the flags of {survivor})"));
        self.start(0);
        self.ctl_until_done(&["member", "list"]);
        self.cluster.members[0].set_flags(flags);
        self.note(format!("(remove --force-new-cluster from the flags of {survivor})"));
        self.restart(0);
        machines.truncate(2);
        machines.into_iter().for_each(|machine| self.grow(machine));
    }

    /// Exports the data of each member for etcd, then starts Kvorum on the data of etcd.
    fn visit(&mut self, etcd: &Programs) {
        let own = self.programs.clone();
        for index in 0..self.cluster.size() {
            self.stop(index);
            let data = self.cluster.members[index].folder().file("data");
            self.utl(&["export", "--data-dir", &data, "--to", &format!("{data}.etcd")]);
            std::fs::remove_dir_all(&data).expect("the member has data");
            std::fs::rename(format!("{data}.etcd"), &data).expect("the data are exported");
            self.cluster.members[index].set_program(&etcd.server, &[]);
            self.note("(move the exported data to the data directory)".to_owned());
            self.start(index);
            self.ctl_until_done(&["endpoint", "health", "--cluster"]);
        }
        self.upgrade(&own);
    }
}

/// The first value of a field that `-w fields` has printed.
fn field(output: &str, name: &str) -> String {
    let prefix = format!("\"{name}\" : ");
    let value = output.lines().find_map(|line| line.strip_prefix(&prefix));
    value.unwrap_or_else(|| panic!("no {name} in {output}")).to_owned()
}
