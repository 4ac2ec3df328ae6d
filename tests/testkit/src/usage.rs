//! What the kernel reports about a process. Changes nothing about the process, except that it can reset its peak
//! memory.

use std::fs;
use std::time::Duration;

/// CPU time, user and system, of the process and all its threads. The ticks in `/proc` are too coarse for an idle one.
#[allow(unsafe_code)] // rustix has no clocks of other processes.
pub fn cpu_time(pid: u32) -> Result<Duration, String> {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: each call only writes to the variable that it is given.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid.cast_signed(), &mut clock) == 0 && libc::clock_gettime(clock, &mut time) == 0
    };
    is_read.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32)).ok_or(format!("no process {pid}"))
}

/// CPU time of this process.
pub fn own_cpu_time() -> Result<Duration, String> {
    cpu_time(std::process::id())
}

/// CPU time that the whole machine has used, without idle time and waiting for disks.
pub fn machine_cpu_time() -> Result<Duration, String> {
    let ticks =
        parse_machine_ticks(&fs::read_to_string("/proc/stat").map_err(|error| format!("/proc/stat: {error}"))?)?;
    Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// The number of processes that ran or waited for a processor, averaged over the last minute.
pub fn load_average() -> String {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().unwrap_or("unknown").to_owned()
}

/// Resident memory now and at its peak, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    pub resident_bytes: u64,
    pub peak_bytes: u64,
    /// The part of `resident_bytes` that is not backed by files. A memory-mapped database is not included, since the
    /// kernel may drop its pages at any time.
    pub anonymous_bytes: u64,
}

/// Waits until a child has left this process's address space. `spawn` can return just before that, and [`memory`] would
/// then report the memory of this process.
pub fn wait_for_own_memory(child: u32) {
    let own_program = fs::read_link("/proc/self/exe").ok();
    while fs::read_link(format!("/proc/{child}/exe")).is_ok_and(|program| Some(program) == own_program) {
        std::thread::yield_now();
    }
}

pub fn memory(pid: u32) -> Result<Memory, String> {
    parse_memory(&read(pid, "status")?)
}

/// Resets the peak to the current resident memory.
pub fn reset_peak_memory(pid: u32) -> Result<(), String> {
    let path = format!("/proc/{pid}/clear_refs");
    fs::write(&path, "5").map_err(|error| format!("{path}: {error}"))
}

/// The number of open descriptors.
pub fn descriptors(pid: u32) -> Result<u64, String> {
    let path = format!("/proc/{pid}/fd");
    fs::read_dir(&path).map(|entries| entries.count() as u64).map_err(|error| format!("{path}: {error}"))
}

fn read(pid: u32, file: &str) -> Result<String, String> {
    let path = format!("/proc/{pid}/{file}");
    fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))
}

/// The first line is `cpu user nice system idle iowait irq softirq steal ...`.
fn parse_machine_ticks(stat: &str) -> Result<u64, String> {
    let line = stat.lines().next().and_then(|line| line.strip_prefix("cpu ")).ok_or("unexpected /proc/stat")?;
    let fields: Vec<u64> = line.split_whitespace().filter_map(|field| field.parse().ok()).collect();
    let &[user, nice, system, _idle, _waiting, ref rest @ ..] = fields.as_slice() else {
        return Err("unexpected /proc/stat".to_owned());
    };
    Ok(user + nice + system + rest.iter().take(3).sum::<u64>())
}

fn parse_memory(status: &str) -> Result<Memory, String> {
    let bytes = |name| parse_field(status, name).map(|kibibytes| kibibytes * 1024);
    Ok(Memory { resident_bytes: bytes("VmRSS")?, peak_bytes: bytes("VmHWM")?, anonymous_bytes: bytes("RssAnon")? })
}

/// The number after `name:`, without its unit.
fn parse_field(text: &str, name: &str) -> Result<u64, String> {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.split_whitespace().next()?.parse().ok())
        .ok_or_else(|| format!("no field {name} in /proc text"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_fields() {
        let status = "Name:\tetcd\nVmPeak:\t  999 kB\nVmHWM:\t  512 kB\nVmRSS:\t  256 kB\nRssAnon:\t  128 kB\n";
        let expected = Memory { resident_bytes: 256 << 10, peak_bytes: 512 << 10, anonymous_bytes: 128 << 10 };
        assert_eq!(parse_memory(status), Ok(expected));
        assert!(parse_memory("Name:\tetcd\n").is_err());
    }

    #[test]
    fn machine_ticks_leave_idle_and_guest_time_out() {
        assert_eq!(parse_machine_ticks("cpu  1 2 4 1000 2000 8 16 32 5000 6000\ncpu0 1 2 3 4\n"), Ok(63));
        assert!(parse_machine_ticks("cpu  1 2\n").is_err());
    }

    #[test]
    fn this_process_can_be_read() {
        assert!(memory(std::process::id()).is_ok_and(|memory| memory.peak_bytes >= memory.anonymous_bytes));
        assert!(own_cpu_time().is_ok_and(|time| !time.is_zero()));
        assert!(cpu_time(1 << 23).is_err(), "Linux has no such process IDs");
    }
}
