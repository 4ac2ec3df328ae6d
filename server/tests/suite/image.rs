//! The server as the container image runs it for a Compose file of Bitnami's image.

use std::os::unix::process::CommandExt as _;

use kvorum_testkit::process::Member;
use kvorum_testkit::{command, tools};

#[test]
fn the_password_protects_the_store_and_a_health_check_can_use_it() {
    let mut member = Member::prepare(&tools::server_under_test(), &["--bcrypt-cost=4"]);
    let root = member.folder().file("");
    let variables = [("_KVORUM_IMAGE_ROOT", root.as_str()), ("ETCD_ROOT_PASSWORD", "planted $word")];
    member.set_environment(variables.map(|(name, value)| (name.to_owned(), value.into())).to_vec());
    member.restart().expect("the member starts");

    let check = |arguments: &str| {
        let tool = format!("'{}' --dial-timeout=150s --command-timeout=150s", tools::kvorumctl().display());
        let line = format!("ETCDCTL_ENDPOINTS={} {tool} {arguments}", member.url());
        let mut shell = command::of(&tools::kvorum());
        shell.arg0("/bin/sh").args(["-c", &line]).envs(variables);
        command::finish(shell, "")
    };
    check("put key value").check(1, &["user name is empty"]);
    check(r#"--user "root:$ETCD_ROOT_PASSWORD" endpoint health || exit 1"#).check(0, &["is healthy"]);
    check("endpoint health | grep healthy").check(2, &["this image has no shell"]);
    assert!(!member.log().contains("planted"), "{}", member.log());
}

#[test]
fn a_password_that_is_too_long_never_leaves_the_store_open() {
    let mut member = Member::prepare(&tools::server_under_test(), &[]);
    let variables = [("_KVORUM_IMAGE_ROOT", member.folder().file("")), ("ETCD_ROOT_PASSWORD", "x".repeat(73))];
    member.set_environment(variables.map(|(name, value)| (name.to_owned(), value.into())).to_vec());
    assert!(member.restart().is_err() && member.log().contains("at most 72 bytes"), "{}", member.log());

    let settings = member.folder().join("opt/bitnami/etcd/conf");
    std::fs::create_dir_all(&settings).expect("a folder");
    let (data, client, peer) = (member.folder().file("data"), member.url(), member.peer_url());
    let text = format!("data-dir: {data}\nlisten-client-urls: {client}\nlisten-peer-urls: {peer}");
    std::fs::write(settings.join("etcd.yaml"), text).expect("a file");
    assert!(member.restart().is_err() && member.log().matches("at most 72 bytes").count() == 2, "{}", member.log());
}

fn run_shell(program: &std::path::Path, options: &str, script: &str) -> (Option<i32>, String, String) {
    let mut shell = std::process::Command::new(program);
    shell.arg0("/bin/sh").args(options.split(' ')).arg(script).env("WORD", "a; b").env_remove("NONE");
    let output = shell.output().expect("it runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn the_scripts_of_probes_run_as_in_a_real_shell() {
    let scripts = [
        r#"A=3 printf '<%s>' --user="root:${WORD}" "$WORD"! '$WORD' $NONE '' a\ b "\$\a" ${NONE:-7} a#b # c"#,
        "printf '<%s>' one \\\n  two\\\nthree\n\n# comment\nprintf four\n",
        "exec printenv WORD; echo never",
        "ETCDCTL_API=3 printenv ETCDCTL_API && printenv ETCDCTL_API",
        "export A=1 B=\"$WORD\"; printenv A B; echo \"$A\"",
        "printenv WORD >/dev/null 2>&1 || exit 1",
        "ls /missing 2>/dev/null || exit 7",
        "ls /missing 2>&1 > /dev/null",
        "echo out >&2; false; echo after",
        "false && echo no; echo yes",
        "true || echo no && echo yes",
        "printenv WORD &&\n  false ||\n  exit",
        "set -e\nprintenv NONE\necho never",
    ];
    for script in scripts {
        for options in ["-c", "-ec", "-e -c", "-ce"] {
            let expected = run_shell("/bin/sh".as_ref(), options, script);
            assert_eq!(run_shell(&tools::kvorum(), options, script), expected, "{options} {script}");
        }
    }
}

#[test]
fn a_script_that_needs_a_real_shell_is_refused_before_anything_runs() {
    let endings = [
        "a | b",
        "a &",
        "a >file",
        "a <file",
        "$(a)",
        "`a`",
        "a $WORD",
        "a 'b",
        "a &&",
        "a ${B:+c}",
        "a $1",
        "A=1",
        "if a; then b; fi",
        "a && export B=1",
        "set -o pipefail",
        "(a)",
        "a;; b",
        "exec 2>/dev/null; false",
    ];
    for ending in endings {
        let (code, output, errors) = run_shell(&tools::kvorum(), "-c", &format!("echo ran; {ending}"));
        assert_eq!((code, &*output), (Some(2), ""), "{ending}");
        assert!(errors.contains("this image has no shell"), "{errors}");
    }
}
