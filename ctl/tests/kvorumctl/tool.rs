//! Version, help, flags, environment variables and shell completion.

use std::process::Command;

use kvorum_authority::Digest;
use kvorum_authority::token::Token;
use kvorum_testkit::command::finish;
use kvorum_testkit::ports::free_address;
use kvorum_testkit::tools;

use super::server::{RunningCommand, TestServer, words};

#[test]
fn version_help_and_unknown_flags() {
    let server = TestServer::start();
    let version = server.output("version");
    assert!(version.starts_with("etcdctl version: 3.7.5\nAPI version: 3.7\nkvorumctl version: "), "{version}");
    assert_eq!(server.output("help get"), server.output("get --help"));
    assert!(server.output("").contains("\nKeys:\n  put "));
    assert!(server.output("options").contains("      --endpoints strings            "));
    assert!(server.output("lease").contains("\n\nUsage:\n  kvorumctl lease [command]\n"));
    // Unambiguous prefixes of command names are accepted.
    assert_eq!(server.output("pu a 1"), "OK\n");
    assert_eq!(server.output("g a"), "a\n1\n");
    let outcome = server.run("get a --nosuch");
    assert_eq!(outcome.code, 1);
    assert!(outcome.errors.starts_with("Error: unknown flag: --nosuch\nUsage:\n  kvorumctl get "), "{outcome:?}");
}

#[test]
fn a_command_that_does_not_exist_fails() {
    let run = |program: std::path::PathBuf, line: &str| {
        let mut command = kvorum_testkit::command::of(&program);
        command.args(line.split(' '));
        finish(command, "")
    };
    for line in ["snapshot restore file --data-dir data", "snapshot restore --help"] {
        run(tools::kvorumctl(), line).check(1, &["unknown command", "`kvorumutl snapshot restore`"]);
    }
    for line in ["member lost", "member -- list", "help member lost", "help lost"] {
        run(tools::kvorumctl(), line).check(1, &["unknown command"]);
    }
    for line in ["snapshot save file", "archive check"] {
        run(tools::kvorumutl(), line).check(1, &["unknown command"]);
    }
    for line in ["gateway run", "grpc-proxy run", "gateway help run"] {
        run(tools::kvorum(), line).check(1, &["unknown command"]);
    }
    run(tools::kvorum(), "gateway help").check(0, &["Available Commands"]);
}

#[test]
fn no_error_quotes_a_join_token() {
    let token = Token::new(Digest::of(b"authority"), vec!["host:2380".to_owned()]).expect("random bytes").to_string();
    let server = TestServer::start();
    let lines = ["@", "token @", "why @", "--@", "token create --ttl @", "member remove @", "lease revoke @"];
    let mut kvorumutl = kvorum_testkit::command::of(&tools::kvorumutl());
    kvorumutl.arg(&token);
    for outcome in lines.map(|line| server.run(&line.replace('@', &token))).into_iter().chain([finish(kvorumutl, "")]) {
        assert!(outcome.errors.contains("kvorum join TOKEN") && !outcome.errors.contains(&token), "{outcome:?}");
    }
}

/// The command lines under `Examples:` in a command's help.
fn examples(server: &TestServer, command: &str) -> Vec<String> {
    let help = server.output(&format!("{command} --help"));
    let (_, section) = help.split_once("\nExamples:\n").expect("the help must have examples");
    // The next section begins with a letter.
    let end = section.match_indices('\n').find(|(at, _)| section[at + 1..].starts_with(char::is_alphabetic));
    let section = &section[..end.map_or(section.len(), |(at, _)| at)];
    let mut lines: Vec<String> = Vec::new();
    for line in section.lines() {
        match line.strip_prefix("  ").filter(|line| !line.starts_with(' ')) {
            Some(described) => lines.push(described.split_once(": ").map_or("", |(_, line)| line.trim()).to_owned()),
            None => lines.last_mut().expect("a description comes first").extend(["\n", line]),
        }
    }
    lines.iter().map(|line| line.trim().to_owned()).collect()
}

#[test]
fn help_examples_work() {
    let server = TestServer::start();
    let shell_command = |line: &str| {
        let folder = std::path::Path::new(env!("CARGO_BIN_EXE_kvorumctl")).parent().expect("a folder");
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(server.folder());
        shell.env("PATH", format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default()));
        shell.env("KVORUMCTL_ENDPOINTS", server.address());
        shell
    };
    // The order matters: later examples read keys that earlier ones write.
    for command in ["", "get", "txn", "del"] {
        let lines = examples(&server, command);
        assert!(lines.len() >= 3, "{lines:?}");
        for line in lines.iter().filter(|line| !line.ends_with("--interactive")) {
            if line.contains(" watch ") {
                let watch = RunningCommand::start(shell_command(&format!("exec {line} --rev 1")));
                assert_eq!(watch.next_lines(3), ["PUT", "/app/color", "blue"]);
                continue;
            }
            let outcome = finish(shell_command(line), "");
            assert_eq!((outcome.code, outcome.errors.as_str()), (0, ""), "{line}");
            assert!(!outcome.output.starts_with("FAILURE"), "{line}: {outcome:?}");
        }
    }
}

#[test]
fn environment_variables_set_flags() {
    let server = TestServer::start();
    server.output("put a 1");
    let run = |line: &str, variables: &[(&str, &str)]| {
        let mut command = server.command(&words(line));
        command.envs(variables.iter().copied());
        finish(command, "")
    };
    assert_eq!(run("get a", &[("ETCDCTL_HEX", "true")]).output, "\\x61\n\\x31\n");
    // KVORUMCTL_* variables take precedence over ETCDCTL_* ones.
    assert_eq!(run("get a", &[("ETCDCTL_HEX", "true"), ("KVORUMCTL_HEX", "false")]).output, "a\n1\n");
    assert_eq!(run("get a --hex=false", &[("KVORUMCTL_HEX", "true")]).output, "a\n1\n");
    let outcome = run("get a --hex", &[("ETCDCTL_HEX", "true")]);
    assert_eq!(outcome.code, 1);
    assert!(outcome.errors.contains("ETCDCTL_HEX and its flag"), "{outcome:?}");
    let outcome = run("get a", &[("ETCDCTL_NOSUCH", "x")]);
    assert_eq!((outcome.code, outcome.output.as_str()), (0, "a\n1\n"));
    assert_eq!(outcome.errors, "Warning: unrecognized environment variable ETCDCTL_NOSUCH\n");
}

#[test]
fn no_message_has_the_password_of_an_endpoint() {
    let server = TestServer::start();
    let address = free_address();
    for password in ["xyz", "xyz,xyz", "xyz,http://xyz", "xyz,unix:xyz"] {
        let endpoints = format!("--endpoints http://root:{password}@{address}");
        let outcome = server.run(&format!("endpoint health --debug --command-timeout 100ms {endpoints}"));
        assert!(!outcome.errors.contains("xyz"), "{outcome:?}");
        assert_eq!(outcome.errors.contains("%2C"), password.contains(','), "{outcome:?}");
    }
}

#[test]
fn unreachable_endpoints_time_out() {
    let server = TestServer::start();
    // No process listens on this address.
    let unused_address = free_address();
    let run = |line: &str| server.run(&format!("{line} --endpoints {unused_address}"));
    let outcome = run("get a --command-timeout 100ms");
    assert_eq!(outcome.code, 1);
    assert!(outcome.errors.starts_with("Error: context deadline exceeded\n"), "{outcome:?}");
    let outcome = run("get a --user root:secret --dial-timeout 100ms");
    assert_eq!(outcome.code, 2);
    assert!(outcome.errors.starts_with("Error: context deadline exceeded\n"), "{outcome:?}");
    assert!(!outcome.errors.contains("secret"), "{outcome:?}");
    // No limit, as in etcdctl: the command has its own.
    server.output("put a 1");
    assert_eq!(server.output("get a --print-value-only --dial-timeout=0"), "1\n");
    assert!(server.output("endpoint status --dial-timeout=0").contains("3.7"));
    for (line, text) in [
        (
            "get a --cert x",
            "KeyFile and CertFile must both be present[key: , cert: x]\ngive both --cert and --key, or --certs-dir",
        ),
        ("get a --cacert=", "empty string is passed to --cacert option"),
        (
            "get a --cacert /nonexistent",
            "open /nonexistent: no such file or directory\ncorrect the path, or put the file there; `kvorumutl certs \
             create` makes certificates and keys",
        ),
    ] {
        let outcome = run(line);
        assert_eq!((outcome.code, outcome.errors), (128, format!("Error: {text}\n")), "{line}");
    }
}

#[test]
fn completion_supports_four_shells() {
    let server = TestServer::start();
    for shell in ["bash", "zsh", "fish", "powershell"] {
        assert!(server.output(&format!("completion {shell}")).contains("__complete"), "{shell}");
    }
    let outcome = server.run("completion csh");
    assert_eq!(
        (outcome.code, outcome.errors.as_str()),
        (1, "Error: invalid argument \"csh\" for \"kvorumctl completion\"\n")
    );
    assert_eq!(server.run("completion").errors, "Error: accepts 1 arg(s), received 0\n");
}

/// Runs a script in a shell that has kvorumctl in its PATH, and returns the output.
fn run_in_shell(mut shell: Command, script: &str) -> String {
    let folder = std::path::Path::new(env!("CARGO_BIN_EXE_kvorumctl")).parent().expect("a folder");
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
    let home = tempfile::tempdir().expect("a folder");
    shell.env("PATH", path).env("TERM", "dumb").env("HOME", home.path()).current_dir(home.path());
    let outcome = finish(shell, script);
    assert_eq!(outcome.errors, "", "{outcome:?}");
    outcome.output
}

#[test]
#[ignore = "needs bash"]
fn bash_completes_command_lines() {
    // The script calls the completion function with the words of each line, which bash splits at `=` and `:`.
    let mut script = "source <(kvorumctl completion bash)\n".to_owned();
    for line in [
        "lease time",
        "get -w ''",
        "get --order = D",
        "--endpoints http : //127.0.0.1 : 2379 endp",
        "snapshot save /etc/hostn",
    ] {
        script += &format!("COMP_WORDS=(kvorumctl {line}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))\n");
        script += "_kvorumctl; echo \"${COMPREPLY[@]}\"\n";
    }
    let mut bash = Command::new("bash");
    bash.args(["--norc", "-s"]);
    // Without candidates, bash completes file names.
    let expected = "timetolive\nfields json protobuf simple table\nDESCEND\nendpoint\n\n";
    assert_eq!(run_in_shell(bash, &script), expected);
}

#[test]
#[ignore = "needs fish"]
fn fish_completes_command_lines() {
    let Some(fish) = tools::or_skip(tools::program("fish")) else { return };
    let script = r#"kvorumctl completion fish | source
        for line in 'lease time' 'get -w ' 'get --order=D' '--endpoints http://127.0.0.1:2379 endp' \
            'snapshot save /etc/passw'
            complete -C "kvorumctl $line" | string split -f 1 \t | sort | string join ' '
        end"#;
    let mut fish = Command::new(fish);
    fish.arg("--no-config");
    let output = run_in_shell(fish, script);
    let lines: Vec<&str> = output.lines().collect();
    let expected = ["timetolive", "fields json protobuf simple table", "--order=DESCEND", "endpoint"];
    assert_eq!(lines[..4], expected, "{output}");
    assert!(lines[4].starts_with("/etc/passwd"), "{output}");
}

#[test]
#[ignore = "needs zsh"]
fn zsh_completes_command_lines() {
    let Some(zsh) = tools::or_skip(tools::program("zsh")) else { return };
    // The script types into an interactive zsh, where a function in place of kvorumctl prints the completed line.
    let script = r#"zmodload zsh/zpty
        zpty inner zsh -f -i
        zpty -w inner 'PS1=; autoload -Uz compinit; compinit -u -D; source <(kvorumctl completion zsh)'
        zpty -w inner 'kvorumctl() { if [[ $1 == __complete ]]; then command kvorumctl "$@"; else print -r R"AN:$*;"; fi }'
        for line in 'lease time' 'get -w j' 'get --order=D' '--endpoints http://127.0.0.1:2379 endp' \
            'snapshot save /etc/passw'; do
            zpty -w -n inner "kvorumctl $line"$'\t\r'
            zpty -r inner shown '*RAN:*;*'
            print -r -- "${${shown##*RAN:}%%$'\r'*}"
        done"#;
    let mut zsh = Command::new(zsh);
    zsh.arg("-f");
    let output = run_in_shell(zsh, script);
    let lines: Vec<&str> = output.lines().collect();
    let expected =
        ["lease timetolive;", "get -w json;", "get --order=DESCEND;", "--endpoints http://127.0.0.1:2379 endpoint;"];
    assert_eq!(lines[..4], expected, "{output}");
    assert!(lines[4].starts_with("snapshot save /etc/passwd"), "{output}");
}
