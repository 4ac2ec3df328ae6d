//! `lock` and `elect`: waiting, commands run under a lock, signals.

use kvorum_testkit::command::Outcome;

use super::server::{RunningCommand, TestServer};
use rustix::process::Signal;

#[test]
fn a_lock_is_held_until_a_signal() {
    let server = TestServer::start();
    let key_events = server.spawn("watch l/ --prefix --rev 2");
    let first = server.spawn("lock l");
    let key = first.next_line();
    assert!(key.starts_with("l/"), "{key}");
    assert_eq!(first.next_line(), "");
    let second = server.spawn("lock l -w json");
    // The second waits once its key exists. Each event has three lines: type, key and value.
    key_events.next_lines(6);
    first.signal(Signal::TERM);
    assert_eq!(first.finish().code, 0);
    assert!(second.next_line().contains("\"kvs\":[{\"key\":"), "the second must get the lock");
    let third = server.spawn("lock l");
    // The first one's key is deleted, and the third's is created.
    key_events.next_lines(6);
    // A command that is interrupted while it waits must delete its key.
    third.signal(Signal::INT);
    let outcome = third.finish();
    assert_eq!((outcome.code, outcome.errors.as_str()), (1, "Error: context canceled"));
    second.signal(Signal::INT);
    assert_eq!(second.finish().code, 0);
    assert_eq!(server.output("get --prefix l/"), "");
    assert_eq!(server.output("lease list"), "found 0 leases\n");
}

#[test]
fn a_command_runs_under_the_lock() {
    let server = TestServer::start();
    let arguments = ["lock", "l", "--", "sh", "-c", "echo $ETCD_LOCK_KEY $ETCD_LOCK_REV; exit 3"];
    let outcome = server.run_words(&arguments, "");
    assert_eq!((outcome.code, outcome.errors.as_str()), (3, "Error: exit status 3\n"));
    assert!(outcome.output.starts_with("l/") && outcome.output.ends_with(" 2\n"), "{outcome:?}");
    let outcome = server.run("lock l /nonexistent/command");
    assert_eq!(outcome.code, 1);
    let outcome = server.run("lock l true");
    assert_eq!((outcome.code, outcome.output.as_str(), outcome.errors.as_str()), (0, "", ""));
    assert_eq!(server.run("lock").code, 128);
    assert_eq!(server.output("get --prefix l/"), "");
    // SIGTERM is passed on to the command, and the lock is held until that exits.
    let pipe = server.folder().join("pipe");
    let script = format!(
        "trap 'echo told; cat {0}; exit 4' TERM; mkfifo {0}; echo begun; while :; do sleep 0.01; done",
        pipe.display()
    );
    let command = RunningCommand::start(server.command(&["lock", "l", "--", "sh", "-c", &script]));
    assert_eq!(command.next_line(), "begun");
    command.signal(Signal::TERM);
    assert_eq!(command.next_line(), "told");
    assert_ne!(server.output("get --prefix l/"), "");
    std::fs::write(&pipe, "").expect("the command reads the pipe");
    assert_eq!(command.finish().code, 4);
    assert_eq!(server.output("get --prefix l/"), "");
    // The signal of the terminal reaches the command anyway.
    let script = format!("echo begun; cat {0}; echo ended", pipe.display());
    let command = RunningCommand::start(server.command(&["lock", "l", "--", "sh", "-c", &script]));
    assert_eq!(command.next_line(), "begun");
    command.signal(Signal::INT);
    std::fs::write(&pipe, "").expect("the command reads the pipe");
    assert_eq!(command.next_line(), "ended");
    assert_eq!(command.finish().code, 0);
}

#[test]
fn a_command_that_loses_its_lock_is_ended_and_fails() {
    let server = TestServer::start();
    let lost = |outcome: Outcome| {
        // The shell may report that its `sleep` was terminated.
        let error = outcome.errors.lines().find(|line| line.starts_with("Error: "));
        assert_eq!((outcome.code, error), (1, Some("Error: lock lost while the command was running")));
    };
    let script = "trap 'echo told; exit 0' TERM; echo $ETCD_LOCK_KEY; while kill -0 $PPID; do sleep 0.01; done";
    for takes_away in ["lease revoke ", "del l/"] {
        let command = RunningCommand::start(server.command(&["lock", "--ttl=600", "l", "--", "sh", "-c", script]));
        let key = command.next_line();
        server.output(&format!("{takes_away}{}", key.trim_start_matches("l/")));
        assert_eq!(command.next_line(), "told");
        lost(command.finish());
    }
    // This command ends at the moment of the loss.
    let script = "trap '' TERM; exec \"$0\" del $ETCD_LOCK_KEY";
    lost(server.run_words(&["lock", "l", "--", "sh", "-c", script, env!("CARGO_BIN_EXE_kvorumctl")], ""));
    assert_eq!(server.output("lease list"), "found 0 leases\n");
}

#[test]
#[cfg(target_os = "linux")]
fn what_a_command_has_started_ends_before_the_lock_does() {
    let server = TestServer::start();
    let is_running = |line: &String| std::path::Path::new("/proc").join(line).exists();
    // Each prints its number: an orphan, a grandchild in the background, and one that its parent waits for.
    let script = "sleeper() { sh -c 'echo $$; exec sleep 120 >&- 2>&-'; }; (sleeper &); sleeper & sleeper; true";
    for is_lost in [true, false] {
        // The shell leaves a child of its own to kvorumctl, which is none of the command's.
        let lock = server.command(&["lock", "l", "--", "sh", "-c", script]);
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", r#"sleep 120 >&- 2>&- & echo $!; exec "$0" "$@""#]).arg(lock.get_program());
        shell.args(lock.get_args()).env("KVORUMCTL_ENDPOINTS", server.address());
        let command = RunningCommand::start(shell);
        let foreign = command.next_line();
        let started = command.next_lines(3);
        if is_lost {
            server.output("del --prefix l/");
        } else {
            command.signal(Signal::TERM);
        }
        while !command.next_error_line().starts_with("Error: ") {}
        assert_eq!((started.iter().find(|line| is_running(line)), is_running(&foreign)), (None, true));
        let foreign = rustix::process::Pid::from_raw(foreign.parse().expect("a number")).expect("a process");
        rustix::process::kill_process(foreign, Signal::KILL).expect("it runs");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn orphans_of_others_are_spared_and_a_second_signal_ends_the_wait() {
    let server = TestServer::start();
    let process = |line: String| rustix::process::Pid::from_raw(line.parse().expect("a number")).expect("a process");
    let deaf = "(trap '' TERM; exec sh -c 'echo $$; exec sleep 120 >&- 2>&-') & exec sleep 120";
    let lock = server.command(&["lock", "l", "--", "sh", "-c", deaf]);
    // The shell leaves a child and a grandchild to kvorumctl, which adopts the latter when the former is killed.
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", r#"sh -c 'sleep 120 >&- 2>&- & echo parent $$ $!; exec sleep 120 >&- 2>&-' & exec "$0" "$@""#]);
    shell.arg(lock.get_program()).args(lock.get_args()).env("KVORUMCTL_ENDPOINTS", server.address());
    let command = RunningCommand::start(shell);
    let mut lines = command.next_lines(2);
    lines.sort();
    let deaf = lines[0].clone();
    let foreign = lines[1].split(' ').map(str::to_owned).collect::<Vec<_>>();
    let status = |number: &str| std::fs::read_to_string(format!("/proc/{number}/status")).unwrap_or_default();
    rustix::process::kill_process(process(foreign[1].clone()), Signal::KILL).expect("it runs");
    while status(&foreign[2]).contains(&format!("PPid:\t{}\n", foreign[1])) {
        std::thread::yield_now();
    }
    command.signal(Signal::TERM);
    let notice = command.next_error_line();
    assert!(notice.contains("waiting for processes") && notice.contains(&format!(": {deaf};")), "{notice}");
    command.signal(Signal::TERM);
    assert_eq!(command.next_error_line(), "Error: signal: terminated");
    assert_eq!(server.output("get --prefix l/"), "");
    for spared in [deaf, foreign[2].clone()] {
        assert!(status(&spared).contains("VmRSS"), "{spared} has ended");
        rustix::process::kill_process(process(spared), Signal::KILL).expect("it runs");
    }
}

#[test]
fn election_with_observer() {
    let server = TestServer::start();
    let key_events = server.spawn("watch e/ --prefix --rev 2");
    let observer = server.spawn("elect e -l");
    let first = server.spawn("elect e one");
    let key = first.next_line();
    assert_eq!(first.next_line(), "one");
    assert_eq!(observer.next_lines(2), [key.as_str(), "one"]);
    let second = server.spawn("elect e two");
    key_events.next_lines(6);
    first.signal(Signal::INT);
    assert_eq!(first.finish().code, 0);
    assert_eq!((second.next_line(), second.next_line()), (observer.next_line(), "two".to_owned()));
    assert_eq!(observer.next_line(), "two");
    observer.signal(Signal::TERM);
    assert_eq!(observer.finish().code, 0);
    second.signal(Signal::TERM);
    assert_eq!(second.finish().code, 0);
    assert_eq!(server.output("get --prefix e/"), "");
    for (line, text) in [
        ("elect e", "no proposal argument but -l not set"),
        ("elect e x -l", "proposal given but -l is set"),
        ("elect", "elect takes one election name argument and an optional proposal argument"),
    ] {
        let outcome = server.run(line);
        assert_eq!((outcome.code, outcome.errors), (128, format!("Error: {text}\n")), "{line}");
    }
}
