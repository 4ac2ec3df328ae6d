//! A memory control group below this process's own. That needs root and cgroup version 1, because in version 2 a group
//! with processes cannot limit its children.

use std::path::{Path, PathBuf};

use kvorum_testkit::process::Member;

use super::Server;

/// Go's collector does not see a cgroup's limit. Its guide advises to tell it this share.
const GO_LIMIT_PERCENT: u64 = 90;

pub struct ControlGroup {
    path: PathBuf,
    mebibytes: u64,
}

impl ControlGroup {
    pub fn new(number: usize, mebibytes: u64) -> Result<Self, String> {
        let failed = |error: std::io::Error| {
            format!("cannot create a memory cgroup (needs write access to /sys/fs/cgroup): {error}")
        };
        let groups = std::fs::read_to_string("/proc/self/cgroup").map_err(failed)?;
        let own = groups.lines().find_map(|line| line.split_once(":memory:")).ok_or("this needs cgroup version 1")?.1;

        let path = format!("/sys/fs/cgroup/memory{own}/search-{}-{number}", std::process::id()).into();
        let group = Self { path, mebibytes };
        std::fs::create_dir(&group.path).map_err(failed)?;
        std::fs::write(group.path.join("memory.limit_in_bytes"), (mebibytes << 20).to_string()).map_err(failed)?;
        Ok(group)
    }

    /// Makes the member start inside this group.
    pub fn confine(&self, member: &mut Member, server: Server<'_>) {
        let (Server::Kvorum(program) | Server::Etcd(program)) = server;
        if let Server::Etcd(_) = server {
            let limit = format!("{}MiB", self.mebibytes * GO_LIMIT_PERCENT / 100);
            member.set_environment(vec![("GOMEMLIMIT".to_owned(), limit.into())]);
        }

        let script = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;
        member.set_program(Path::new("sh"), &["-c", script, &self.path.to_string_lossy(), &program.to_string_lossy()]);
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        std::fs::remove_dir(&self.path).ok();
    }
}
