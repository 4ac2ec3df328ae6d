//! The operator's procedures that take several commands. They are the same for etcd and Kvorum. Each returns the output
//! of a command that does not succeed in time.

use kvorum_testkit::process::{Member, initial_cluster};

use super::Operator;

impl Operator {
    /// Adds a machine to the cluster as a learner, starts it with the settings that `member add` prints, and promotes
    /// it.
    pub fn join(&mut self, machine: Member) -> Result<(), String> {
        let name = machine.name.clone();
        let urls = format!("--peer-urls={}", machine.peer_url());
        let add = ["member", "add", name.as_str(), "--learner", urls.as_str()];
        let added = self.change(&add, "Peer URLs already exists")?;
        self.cluster.members.push(machine);
        let settings = match added {
            Some(settings) => settings,
            None => {
                self.remove(&name)?;
                self.try_ctl_until_done(&add)?
            }
        };
        self.start_with(self.cluster.size() - 1, &settings)?;

        let id = self.id(&name)?;
        // The same text continues if the learner has not caught up yet.
        self.change(&["member", "promote", &id], "can only promote a learner member\n").map(drop)
    }

    /// Starts a new member with the settings that a command has printed.
    pub fn start_with(&mut self, index: usize, printed: &str) -> Result<(), String> {
        let setting = printed.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
        let initial_cluster = setting.ok_or_else(|| format!("no settings for the new member in {printed}"))?;
        self.cluster.members[index].set_initial_cluster(initial_cluster.trim_matches('"').to_owned(), true);
        self.try_start(index)
    }

    /// Removes a member from the cluster's member list. Its machine stays in [`Self::cluster`].
    pub fn remove(&mut self, name: &str) -> Result<(), String> {
        let id = self.id(name)?;
        self.change(&["member", "remove", &id], "member not found").map(drop)
    }

    /// The id of a member in hexadecimal, from `member list`.
    pub fn id(&mut self, name: &str) -> Result<String, String> {
        let list = self.try_ctl_until_done(&["member", "list"])?;
        let mut rows = list.lines().map(|line| line.split(", ").collect::<Vec<_>>());
        let peer_url = self.cluster.members[self.cluster.index_of(name)].peer_url();
        let member = rows.find(|columns| columns.get(3) == Some(&peer_url));
        let id = member.ok_or_else(|| format!("{name} is not in {list}"))?[0].to_owned();
        self.call(&id, &format!("ID_OF_{}", name.to_uppercase()));
        Ok(id)
    }

    /// Restores a snapshot on machines without data, as the members of a new cluster.
    pub fn restore_on(&mut self, machines: &[Member], snapshot: &str, flags: &[&str]) -> Result<(), String> {
        let program = self.programs.utl.clone();
        let all = format!("--initial-cluster={}", initial_cluster(machines));
        for member in machines {
            let name = format!("--name={}", member.name);
            let url = format!("--initial-advertise-peer-urls={}", member.peer_url());
            let data = format!("--data-dir={}", member.folder().file("data"));
            let restore =
                ["snapshot", "restore", snapshot, &name, &url, &data, &all, "--initial-cluster-token=restored"];
            self.type_command(&program, &[&restore, flags].concat(), |_| true)?;
        }
        Ok(())
    }

    /// Types a change of the membership until it is made. Returns `None` if the tool prints `done`: then an earlier
    /// attempt has succeeded, and its answer was lost.
    fn change(&mut self, arguments: &[&str], done: &str) -> Result<Option<String>, String> {
        match self.ctl_until(arguments, done) {
            Err(output) if output.contains(done) => Ok(None),
            result => result.map(Some),
        }
    }
}
