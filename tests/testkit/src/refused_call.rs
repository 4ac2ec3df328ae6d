//! Lets one system call of a child process fail, as a sandbox or a file system does that lacks it; see `seccomp(2)`.

#![allow(unsafe_code)] // The safe wrapper of seccomp needs the C library libseccomp.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// The place of the first argument in `seccomp_data`. Each has eight bytes, of which the lower four come first.
const ARGUMENTS_OFFSET: u32 = 16;

#[derive(Clone, Copy, Debug)]
pub struct RefusedCall {
    /// Such as `libc::SYS_fcntl`.
    pub number: libc::c_long,
    pub when: When,
    pub errno: i32,
}

/// Which uses of the call fail. Arguments are counted from 0.
#[derive(Clone, Copy, Debug)]
pub enum When {
    Always,
    ArgumentIs(u32, i32),
    ArgumentHasBits(u32, i32),
}

impl RefusedCall {
    /// Refuses the call in the process of this command, and in its children.
    pub fn apply_to(self, command: &mut Command) {
        let (argument, mask, value) = match self.when {
            When::Always => (0, 0, 0),
            When::ArgumentIs(argument, value) => (argument, !0, value),
            When::ArgumentHasBits(argument, bits) => (argument, bits, bits),
        };
        let instruction = |code: u32, k: u32, jf: u8| libc::sock_filter { code: code as u16, jt: 0, jf, k };
        let mut instructions = [
            instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
            instruction(libc::BPF_JMP | libc::BPF_JEQ, self.number as u32, 4),
            instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, ARGUMENTS_OFFSET + 8 * argument, 0),
            instruction(libc::BPF_ALU | libc::BPF_AND, mask as u32, 0),
            instruction(libc::BPF_JMP | libc::BPF_JEQ, value as u32, 1),
            instruction(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | self.errno as u32, 0),
            instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        ];

        let install = move || {
            let program = libc::sock_fprog { len: instructions.len() as u16, filter: instructions.as_mut_ptr() };
            // SAFETY: the program outlives the call, which copies it.
            let is_installed = unsafe {
                libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize) == 0
                    && libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program) == 0
            };
            if is_installed { Ok(()) } else { Err(io::Error::last_os_error()) }
        };
        // SAFETY: the function only makes system calls, so it may run between fork and exec.
        unsafe { command.pre_exec(install) };
    }
}
