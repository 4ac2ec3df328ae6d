//! A memory control group below this process's own. That needs root and cgroup version 1, because in version 2 a group
//! with processes cannot limit its children.

use std::path::{Path, PathBuf};

use kvorum_testkit::process::Member;

pub struct ControlGroup(PathBuf);

impl ControlGroup {
    pub fn new(number: usize, mebibytes: u64) -> Result<Self, String> {
        let failed = |error: std::io::Error| {
            format!("cannot create a memory cgroup (needs write access to /sys/fs/cgroup): {error}")
        };
        let groups = std::fs::read_to_string("/proc/self/cgroup").map_err(failed)?;
        let own = groups.lines().find_map(|line| line.split_once(":memory:")).ok_or("this needs cgroup version 1")?.1;

        let group = Self(format!("/sys/fs/cgroup/memory{own}/search-{}-{number}", std::process::id()).into());
        std::fs::create_dir(&group.0).map_err(failed)?;
        std::fs::write(group.0.join("memory.limit_in_bytes"), (mebibytes << 20).to_string()).map_err(failed)?;
        Ok(group)
    }

    /// Makes the member start inside this group.
    pub fn confine(&self, member: &mut Member, server: &Path) {
        let script = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;
        member.set_program(Path::new("sh"), &["-c", script, &self.0.to_string_lossy(), &server.to_string_lossy()]);
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        std::fs::remove_dir(&self.0).ok();
    }
}
