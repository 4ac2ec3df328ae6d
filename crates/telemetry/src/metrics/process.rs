//! Metrics of this process from the operating system, under the names that Prometheus' own collectors use. They are
//! read when the page is requested; values that cannot be read are omitted.

use std::fs;

use rustix::process::{Resource, getrlimit};

use kvorum_base::instruments::Page;

pub(super) fn render(page: &mut Page) {
    let mut gauge = |name: &str, help: &str, value: Option<f64>| {
        if let Some(value) = value {
            page.family(name, "gauge", help);
            page.sample(name, "", value);
        }
    };
    let used = open_files();
    let limit = getrlimit(Resource::Nofile).current.map(|limit| limit as f64);
    gauge("os_fd_limit", "Limit of open files of the process.", limit);
    gauge("os_fd_used", "Open files of the process.", used);
    gauge("process_max_fds", "Limit of open files of the process.", limit);
    gauge("process_open_fds", "Open files of the process.", used);
    let Some(status) = Status::read() else { return };
    gauge("process_resident_memory_bytes", "Memory in use, in bytes.", Some(status.resident_bytes));
    gauge("process_start_time_seconds", "Start of the process, as Unix time.", status.start_seconds);
    gauge("process_virtual_memory_bytes", "Address space in use, in bytes.", Some(status.virtual_bytes));
    page.family("process_cpu_seconds_total", "counter", "Processor time used, in seconds.");
    page.sample("process_cpu_seconds_total", "", status.cpu_seconds);
}

/// Processor time that this process has used, in microseconds; 0 if that cannot be read, like the following ones.
pub fn processor_microseconds() -> u64 {
    Status::read().map_or(0, |status| (status.cpu_seconds * 1e6) as u64)
}

pub fn resident_bytes() -> u64 {
    Status::read().map_or(0, |status| status.resident_bytes as u64)
}

/// How long the threads of this process were ready to run, but had no processor.
pub fn processor_wait_microseconds() -> u64 {
    let Ok(threads) = fs::read_dir("/proc/self/task") else { return 0 };
    let waited = |path: std::path::PathBuf| {
        // Nanoseconds on a processor, nanoseconds waiting for one, number of turns.
        fs::read_to_string(path.join("schedstat")).ok()?.split_whitespace().nth(1)?.parse::<u64>().ok()
    };
    threads.flatten().filter_map(|thread| waited(thread.path())).sum::<u64>() / 1000
}

/// Processor time that all programs on this machine have used since it started.
pub fn machine_microseconds() -> u64 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    let Some(line) = text.lines().find_map(|line| line.strip_prefix("cpu ")) else { return 0 };
    let ticks = line.split_whitespace().map(|ticks| ticks.parse::<u64>().unwrap_or(0));
    // User, nice, system, idle, waiting for a disk, two kinds of interrupts, stolen by other virtual machines. The rest
    // is contained in the first.
    let busy: u64 =
        ticks.take(8).enumerate().filter(|(place, _)| ![3, 4].contains(place)).map(|(_, ticks)| ticks).sum();
    busy * 1_000_000 / rustix::param::clock_ticks_per_second()
}

/// The bytes that the busiest network interface, other than loopback, has sent and received. A sum of all interfaces
/// would count a packet again at each bridge.
pub fn machine_network_bytes() -> u64 {
    const COLUMNS_PER_DIRECTION: usize = 8;
    let text = fs::read_to_string("/proc/net/dev").unwrap_or_default();
    let interfaces = text.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| name.trim() != "lo");
    let bytes = |columns: &str| {
        columns.split_whitespace().step_by(COLUMNS_PER_DIRECTION).filter_map(|bytes| bytes.parse::<u64>().ok()).sum()
    };
    interfaces.map(|(_, columns)| bytes(columns)).max().unwrap_or(0)
}

/// The number of processors of this machine.
pub fn machine_processors() -> u32 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    let is_processor = |line: &&str| line.strip_prefix("cpu").is_some_and(|rest| !rest.starts_with(' '));
    text.lines().filter(is_processor).count() as u32
}

struct Status {
    cpu_seconds: f64,
    virtual_bytes: f64,
    resident_bytes: f64,
    start_seconds: Option<f64>,
}

impl Status {
    /// Parses `/proc/self/stat`. Fields are counted after the name in parentheses, because the name may contain spaces.
    fn read() -> Option<Status> {
        let text = fs::read_to_string("/proc/self/stat").ok()?;
        let (_, after_name) = text.rsplit_once(')')?;
        let fields: Vec<&str> = after_name.split_whitespace().collect();
        // proc(5) counts from 1, and two fields end with the name.
        let number = |field: usize| fields.get(field - 3)?.parse::<f64>().ok();
        let ticks_per_second = rustix::param::clock_ticks_per_second() as f64;
        Some(Status {
            cpu_seconds: (number(14)? + number(15)?) / ticks_per_second,
            virtual_bytes: number(23)?,
            resident_bytes: number(24)? * rustix::param::page_size() as f64,
            start_seconds: boot_seconds().zip(number(22)).map(|(boot, ticks)| boot + ticks / ticks_per_second),
        })
    }
}

fn boot_seconds() -> Option<f64> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    text.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

fn open_files() -> Option<f64> {
    // One of the open files is the directory being read.
    let count = fs::read_dir("/proc/self/fd").ok()?.count();
    Some(count.saturating_sub(1) as f64)
}
