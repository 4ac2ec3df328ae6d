//! How much memory the process may use, and the defaults that follow from that limit. The limit is the smallest of the
//! machine's memory, the limits of the process's cgroup and its ancestors (v1 and v2), the process's resource limits,
//! and `--memory-limit-bytes`. A source that is missing or unreadable is ignored.

use std::num::NonZero;
use std::path::{Path, PathBuf};

use kvorum_admission::MemoryPlan;
use rustix::process::{Resource, getrlimit};

use crate::limits::{
    DEFAULT_VALUE_BUDGET_BYTES_MAX, LOG_SEGMENTS_PER_SNAPSHOT_MAX, ProposalLimits, RESERVED_MEMORY_BYTES,
    VALUE_MEMORY_DIVISOR,
};
use crate::machine::is_in_memory;
use crate::{Config, StoreConfig};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// The lowest `--memory-limit-bytes`. No member runs in less, so a lower number was meant in another unit.
pub(crate) const GIVEN_LIMIT_BYTES_MIN: u64 = 32 * MIB;

const _: () =
    assert!(kvorum_admission::parameters::STAGE_BYTES_MAX == kvorum_replica::limits::DATABASE_BACKLOG_BYTES_MAX as u64);

/// The plan for the limit that the system shows now, or for `given_limit` if that is lower.
pub fn find_plan(given_limit: Option<u64>) -> MemoryPlan {
    MemoryPlan { limit: found_limit_bytes().min(given_limit.unwrap_or(u64::MAX)) }
}

/// The proposals that may wait for the disk or for a majority: all that the log's queues hold, and one stage more.
/// Grants keep them far below this, unless their calls have timed out, or other members have forwarded them.
pub(crate) fn proposal_bytes(plan: MemoryPlan) -> usize {
    (plan.log_bytes() + plan.write_stage() as u64).min(ProposalLimits::default().bytes as u64) as usize
}

/// The default of `--value-budget-bytes`.
pub(crate) fn default_value_budget(plan: MemoryPlan) -> u64 {
    (plan.limit.saturating_sub(RESERVED_MEMORY_BYTES) / VALUE_MEMORY_DIVISOR).min(DEFAULT_VALUE_BUDGET_BYTES_MAX)
}

impl StoreConfig {
    /// Reads several files, because the limit can change while the member runs.
    #[doc(hidden)]
    pub fn memory_plan(&self) -> MemoryPlan {
        find_plan(self.memory_limit_bytes)
    }
}

impl Config {
    /// The size of the log's new segments. The log has about ten at a time, so in a tmpfs each is at most one stage.
    #[doc(hidden)]
    pub fn effective_wal_segment_bytes(&self) -> u64 {
        let fitting = is_in_memory(&self.effective_wal_dir()).then(|| self.store.memory_plan().write_stage() as u64);
        self.files.wal_segment_bytes.min(fitting.unwrap_or(u64::MAX))
    }

    /// `--connection-threads`, or `default` if that is 0. Neither may exceed what fits into the memory, because no
    /// budget counts what a thread keeps for itself.
    #[doc(hidden)]
    pub fn effective_connection_threads(&self, default: usize) -> usize {
        let wanted = NonZero::new(self.requests.connection_threads).map_or(default, NonZero::get);
        wanted.min(self.store.memory_plan().threads_max())
    }

    /// Bytes of the log after which a snapshot is due. A start reads that part of the log into memory.
    #[doc(hidden)]
    pub fn log_bytes_per_snapshot(&self) -> u64 {
        let of_segments = self.effective_wal_segment_bytes().saturating_mul(LOG_SEGMENTS_PER_SNAPSHOT_MAX);
        of_segments.min(self.store.memory_plan().log_bytes())
    }
}

/// The process's memory without mapped files, which the system cannot take back; `None` if that is unknown.
pub fn anonymous_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages = |field| text.split(' ').nth(field)?.parse::<u64>().ok();
    let resident = pages(1)?;
    let of_files = pages(2)?;
    Some(resident.saturating_sub(of_files) * rustix::param::page_size() as u64)
}

/// The kernel's buffers for the sockets of the process's cgroup. Only in cgroup v2 do they count towards the limit.
pub struct SocketBuffers {
    statistics: Option<PathBuf>,
}

impl SocketBuffers {
    pub fn find() -> Self {
        let group =
            control_groups(Path::new("/"), "memory").into_iter().find(|group| group.join("memory.max").exists());
        Self { statistics: group.map(|group| group.join("memory.stat")) }
    }

    /// `None` if the buffers do not count.
    pub fn bytes(&self) -> Option<u64> {
        let statistics = std::fs::read_to_string(self.statistics.as_ref()?).ok()?;
        statistics.lines().find_map(|line| line.strip_prefix("sock "))?.parse().ok()
    }
}

/// The memory that the system lets the process use; `u64::MAX` if that is unknown.
fn found_limit_bytes() -> u64 {
    let heap_share = getrlimit(Resource::As).current.map(|bytes| bytes / kvorum_disk::lmdb::ADDRESS_SPACE_SHARES);
    let limits = [
        machine_bytes(),
        // An LXC container may not see the cgroup with its limit. lxcfs then shows the limit only in this file.
        total_in(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default()),
        control_group_bytes(Path::new("/")),
        getrlimit(Resource::Data).current,
        heap_share,
    ];
    limits.into_iter().flatten().min().unwrap_or(u64::MAX)
}

/// The total memory according to the content of `/proc/meminfo`.
fn total_in(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = total.strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(KIB).filter(|bytes| *bytes > 0)
}

#[allow(unsafe_code)]
fn machine_bytes() -> Option<u64> {
    // SAFETY: the call takes a number and returns one.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(pages).ok().filter(|pages| *pages > 0)?.checked_mul(rustix::param::page_size() as u64)
}

/// The lowest memory limit of the process's cgroups. `root` is the root of the file system, which tests replace.
fn control_group_bytes(root: &Path) -> Option<u64> {
    let mut limits = Vec::new();
    for folder in control_groups(root, "memory") {
        let read = |name| std::fs::read_to_string(folder.join(name)).unwrap_or_default();
        // Version 2 writes "max" for no limit. Above `memory.high`, the process is slowed down to a crawl.
        let own = ["memory.max", "memory.high", "memory.limit_in_bytes"].map(read);
        // In cgroup v1, `memory.stat` also shows the limit inherited from ancestor groups, which are not mounted inside
        // a container.
        let statistics = read("memory.stat");
        let inherited = statistics.lines().filter_map(|line| line.strip_prefix("hierarchical_memory_limit "));
        limits.extend(own.iter().map(|text| text.trim()).chain(inherited).filter_map(|text| text.parse::<u64>().ok()));
    }
    limits.into_iter().min()
}

/// The directories of the process's cgroups that may have `controller`, and those of their ancestors.
pub fn control_groups(root: &Path, controller: &str) -> Vec<PathBuf> {
    let read = |path: &str| String::from_utf8_lossy(&std::fs::read(root.join(path)).unwrap_or_default()).into_owned();
    let groups = read("proc/self/cgroup");
    let mounts = read("proc/self/mountinfo");
    let mut folders = Vec::new();
    for (mount_point, group) in mounts.lines().filter_map(|mount| mounted_group(mount, &groups, controller)) {
        folders.extend(group.ancestors().map(|group| root.join(mount_point).join(group)));
    }
    folders
}

/// Parses one line of `mountinfo`. If the line mounts a cgroup hierarchy that can have `controller`, returns the mount
/// point and the process's group below it, both as relative paths. `groups` is the content of `/proc/self/cgroup`.
/// Lines of the two files look like this:
///
/// ```text
/// mountinfo  40 36 0:36 /docker/1f /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory
/// cgroup     4:memory:/docker/1f
/// ```
fn mounted_group<'a>(mount: &'a str, groups: &str, controller: &str) -> Option<(&'a str, PathBuf)> {
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);
    let (place, kind) = mount.split_once(" - ")?;
    let is_version_2 = match kind.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => true,
        ["cgroup", _, options] if has_controller(options) => false,
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        if is_version_2 { controllers.is_empty() } else { has_controller(controllers) }.then_some(group)
    })?;
    let mut fields = place.split(' ').skip(3);
    // `mountinfo` escapes spaces, and the backslashes in systemd's names.
    let mounted_group = fields.next()?.replace("\\040", " ").replace("\\134", "\\");
    let below = Path::new(group).strip_prefix(mounted_group).ok()?;
    Some((fields.next()?.trim_start_matches('/'), below.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_testkit::Folder;

    #[test]
    fn the_value_budget_follows_the_memory() {
        let budgets = [0, 256, 512, 1024, 4096, 65_536]
            .map(|limit| default_value_budget(MemoryPlan { limit: limit * MIB }) / MIB);
        assert_eq!(budgets, [0, 0, 64, 192, 960, 2048]);
    }

    #[test]
    fn the_lowest_limit_counts() {
        let machine = machine_bytes().expect("the system knows its memory");
        assert!(find_plan(None).limit <= machine && find_plan(Some(2 * machine)).limit <= machine);
        assert_eq!(find_plan(Some(GIVEN_LIMIT_BYTES_MIN)).limit, GIVEN_LIMIT_BYTES_MIN);
    }

    #[test]
    fn lxcfs_shows_a_hidden_limit_as_the_total_memory() {
        assert_eq!(total_in("MemTotal:         262144 kB\nMemFree:          240000 kB\n"), Some(256 * MIB));
        assert_eq!([total_in(""), total_in("MemTotal: 0 kB"), total_in("MemTotal: much")], [None; 3]);
    }

    /// `files` are below the mount point `/cg`.
    fn limit(groups: &str, mounted_group: &str, kind: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = Folder::new();
        let write = |path: &str, text: &str| {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().expect("a folder")).expect("writable");
            std::fs::write(path, format!("{text}\n")).expect("writable");
        };
        write("proc/self/cgroup", groups);
        let mounts = format!("27 1 8:1 / / rw - ext4 /dev/a rw\n40 27 0:36 {mounted_group} /cg rw shared:9 - {kind}");
        write("proc/self/mountinfo", &mounts);
        files.iter().for_each(|(path, text)| write(&format!("cg/{path}"), text));
        control_group_bytes(root.path())
    }

    #[test]
    fn control_groups_of_version_2() {
        let limit = |group, files| limit(&format!("0::{group}"), "/", "cgroup2 cgroup2 rw,nsdelegate", files);
        assert_eq!(limit("/", &[("memory.max", "500"), ("memory.high", "max")]), Some(500), "a container");
        assert_eq!(
            limit("/a/b", &[("a/b/memory.max", "max"), ("a/memory.max", "400"), ("c/memory.max", "1")]),
            Some(400)
        );
        assert_eq!(limit("/a:b", &[("a:b/memory.max", "500"), ("a:b/memory.high", "300")]), Some(300));
        assert_eq!(limit("/a", &[("a/memory.max", "max")]), None);
    }

    #[test]
    fn control_groups_of_version_1() {
        let groups = "5:cpu:/other\n4:blkio,memory:/pod/a\\x2db\n0::/";
        let limit = |mounted, files| limit(groups, mounted, "cgroup cgroup rw,blkio,memory", files);
        let on_host = [("pod/a\\x2db/memory.limit_in_bytes", "500"), ("other/memory.limit_in_bytes", "1")];
        assert_eq!(limit("/", &on_host), Some(500));
        let in_container =
            [("memory.limit_in_bytes", "9223372036854771712"), ("memory.stat", "rss 1\nhierarchical_memory_limit 400")];
        assert_eq!(limit("/pod/a\\134x2db", &in_container), Some(400));
        assert_eq!(limit("/elsewhere", &in_container), None);
        assert_eq!(control_group_bytes(Folder::new().path()), None, "no /proc");
    }
}
