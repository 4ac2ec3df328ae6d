//! Holds the syncs of a child process with a seccomp filter; see `seccomp_unotify(2)`. Unlike a preloaded library, this
//! also works for Go's programs, and unlike a tracer it does not stop the process for signals or new threads.

#![allow(unsafe_code)] // The safe wrapper of seccomp notifications needs the C library libseccomp.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use kvorum_base::random::Random;

use super::SlowDisk;
use crate::wait::POLL_INTERVAL;

/// A sync that waits in the kernel. Each thread of the process has at most one.
struct HeldSync {
    call: libc::seccomp_notif,
    due: Instant,
}

impl HeldSync {
    fn is_of(&self, files: &str) -> bool {
        let path = std::fs::read_link(format!("/proc/{}/fd/{}", self.call.pid, self.call.data.args[0]));
        path.is_ok_and(|path| path.to_string_lossy().contains(files))
    }
}

pub fn spawn(command: &mut Command, disk: SlowDisk) -> io::Result<Child> {
    // A filter applies to one thread and to its children, and cannot be removed. This thread exists only to pass it on.
    let start = || io::Result::Ok((install_filter()?, command.spawn()?));
    let (listener, child) = std::thread::scope(|scope| scope.spawn(start).join().expect("it does not panic"))?;
    let random = Random::new(child.id().into());
    std::thread::spawn(move || supervise(&listener, &disk, random));
    Ok(child)
}

/// Lets each sync continue when it is due, until the process has ended.
fn supervise(listener: &OwnedFd, disk: &SlowDisk, mut random: Random) {
    let mut held: Vec<HeldSync> = Vec::new();
    loop {
        let next = held.iter().map(|sync| sync.due).min();
        let events = poll(listener, next.map(|due| due.saturating_duration_since(Instant::now())));
        let call = (events & libc::POLLIN != 0).then(|| receive(listener)).flatten();
        let now = Instant::now();
        let mut behaviour = disk.behaviour();
        behaviour.has_stalled_sync = false;
        if events & libc::POLLHUP != 0 {
            return;
        }
        held.extend(call.map(|call| HeldSync { call, due: now + behaviour.sync_time.draw(&mut random) }));
        for sync in &mut held {
            if behaviour.stalled_files.is_some_and(|files| sync.is_of(files)) {
                behaviour.has_stalled_sync = true;
                sync.due = sync.due.max(now + POLL_INTERVAL);
            }
        }
        held.extract_if(.., |sync| sync.due <= now).for_each(|sync| release(listener, sync.call.id));
    }
}

/// Returns the descriptor on which the syncs of this thread and its children are announced.
fn install_filter() -> io::Result<OwnedFd> {
    let instruction = |code: u32, k: u32, jt: u8| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let mut instructions = [
        // The number of the system call is the first field.
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        instruction(libc::BPF_JMP | libc::BPF_JEQ, libc::SYS_fsync as u32, 2),
        instruction(libc::BPF_JMP | libc::BPF_JEQ, libc::SYS_fdatasync as u32, 1),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog { len: instructions.len() as u16, filter: instructions.as_mut_ptr() };
    // As on a real disk, a signal that the process handles does not interrupt the wait.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    // SAFETY: the program outlives the call, which copies it. A result that is no error is a new descriptor.
    unsafe {
        if libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize) != 0 {
            return Err(io::Error::last_os_error());
        }
        match libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) {
            -1 => Err(io::Error::last_os_error()),
            listener => Ok(OwnedFd::from_raw_fd(listener as i32)),
        }
    }
}

/// The events of the listener; none after the timeout or a signal.
fn poll(listener: &OwnedFd, timeout: Option<Duration>) -> i16 {
    let mut entry = libc::pollfd { fd: listener.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    let timeout = timeout.map(|time| libc::timespec { tv_sec: time.as_secs() as _, tv_nsec: time.subsec_nanos() as _ });
    // SAFETY: the entry and the timeout outlive the call.
    unsafe {
        libc::ppoll(&raw mut entry, 1, timeout.as_ref().map_or(std::ptr::null(), std::ptr::from_ref), std::ptr::null());
    }
    entry.revents
}

/// The announced sync, unless a signal has interrupted it meanwhile.
fn receive(listener: &OwnedFd) -> Option<libc::seccomp_notif> {
    // SAFETY: the structure consists of integers, and is the one that this request fills.
    unsafe {
        let mut call: libc::seccomp_notif = std::mem::zeroed();
        (libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) == 0).then_some(call)
    }
}

/// Lets the kernel execute a sync. Nothing happens if the process was killed meanwhile.
fn release(listener: &OwnedFd, id: u64) {
    let mut reply =
        libc::seccomp_notif_resp { id, val: 0, error: 0, flags: libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32 };
    // SAFETY: the structure is the one that this request reads.
    while unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut reply) } != 0
        && io::Error::last_os_error().kind() == io::ErrorKind::Interrupted
    {}
}
