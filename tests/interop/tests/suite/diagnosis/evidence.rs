//! What members record for `why` besides their state: logged warnings, callers, second processes, and their log's end.

use super::*;

async fn succeed(endpoint: &str, line: &str) {
    let output = kvorumctl(&[endpoint], &PATIENT.into_iter().chain(line.split(' ')).collect::<Vec<_>>()).await;
    assert!(output.status.success(), "{line}: {output:?}");
}

#[tokio::test]
async fn a_warning_without_a_rule_reaches_why_although_it_is_not_written() {
    let mut member = Member::prepare(&tools::kvorum(), &["--bcrypt-cost=99", "--log-level=error"]);
    member.launch().expect("the member starts");
    expect(&[member.url()], "logged-warning", &["invalid given cost", "99"]).await;
    assert!(!member.log().contains("invalid given cost"));
}

#[tokio::test]
async fn health_probes_are_no_failures_and_the_user_who_took_a_permission_is_named() {
    let member = Member::start(&tools::kvorum(), &["--bcrypt-cost=4"]).expect("the member starts");
    let url = member.url();
    for line in
        ["user add root:a", "user add app:b", "user grant-role root root", "role add app", "user grant-role app app"]
    {
        succeed(url, line).await;
    }
    succeed(url, "auth enable").await;
    succeed(url, "--user=root:a user revoke-role app app").await;

    let config = kvorum_client::Config::new(url).user("app", "b");
    let app = kvorum_client::Client::connect_with(config).await.expect("a login");
    for key in ["health", "setting"].repeat(10) {
        app.kv().get(key).await.expect_err("no permission");
    }
    let words = ["lack a permission: 10 times", "the user app", "the user root from 127.0.0.1 called UserRevokeRole"];
    expect_with(&["--user=root:a"], &[url], "failing-requests", &words).await;
}

#[tokio::test]
async fn a_cloned_member_is_named() {
    let mut cluster = process::Cluster::bootstrap(&[&Program::new("m", &tools::kvorum()); 5], &[]).await;
    cluster.move_leader(1).await;
    // The copy must have the new leader's first entry, which the original would otherwise confirm after its restart.
    cluster.agree().await;
    cluster.members[2].stop();
    let mut clone = Member::prepare(&tools::kvorum(), &[]);
    let mut copy = std::process::Command::new("cp");
    tools::run(copy.arg("-a").arg(cluster.members[2].folder().join("data")).arg(clone.folder().join("data")))
        .expect("a copy");

    cluster.members[2].restart().expect("the original starts");

    // Without a quorum nothing is written. Otherwise one of the two processes would soon miss an entry that the other
    // has confirmed, and stop. The leader goes last, because a successor would write an entry at once.
    [3, 4, 1].into_iter().for_each(|index| cluster.members[index].kill());
    clone.launch().expect("the clone starts");
    expect(&[cluster.members[0].url()], "duplicate-member", &["Two processes run as m-3"]).await;
}

#[tokio::test]
async fn the_advice_after_a_lost_majority_recovers_the_newest_data() {
    let mut cluster = process::Cluster::bootstrap(&[&Program::new("m", &tools::kvorum()); 5], &[]).await;
    let urls = cluster.urls();
    cluster.move_leader(0).await;
    cluster.members[1].stop();
    cluster.client(0).put("newest", b"value").await;
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.members[..2].iter_mut().for_each(|member| member.launch().expect("the member starts"));

    let answer = expect(&[&urls[1], &urls[0]], "lost-majority", &["m-3, m-4 and m-5", "continue from m-1"]).await;
    let mut findings = answer["findings"].as_array().into_iter().flatten();
    let finding = findings.find(|finding| finding["cause"] == "lost-majority").expect("it was awaited");
    let mut commands = finding["advice"].as_str().expect("advice").split('`').skip(1).step_by(2);
    let recovery = commands.find_map(|command| command.strip_prefix("kvorumutl ")).expect("a command");

    tools::run(command::kvorumutl().args(recovery.split(' ')).arg("--yes")).expect("the recovery succeeds");
    until("the survivor takes writes", async || cluster.client(0).try_put(put("later", b"1")).await).await;
    assert_eq!(cluster.client(0).get("newest").await.as_deref(), Some("value"));
}

#[tokio::test]
async fn two_empty_disks_are_the_first_finding() {
    let mut cluster = process::Cluster::bootstrap(&[&Program::new("m", &tools::kvorum()); 3], &["--auto-repair"]).await;
    cluster.client(0).put("a", b"1").await;
    cluster.members[1..].iter_mut().for_each(Member::kill);
    for member in &mut cluster.members[1..] {
        std::fs::remove_dir_all(member.folder().join("data")).expect("it exists");
        member.launch().expect("the member starts");
        member.until_logged("the repair waits").await;
    }

    let urls = cluster.urls();
    for endpoints in [&[&*urls[0]][..], &[&urls[2], &urls[1], &urls[0]]] {
        let answer = expect(endpoints, "lost-majority", &["m-2 and m-3 is empty", "continue from m-1"]).await;
        assert_eq!(answer["findings"][0]["cause"], "lost-majority", "{answer:#}");
        assert_eq!(answer["members"][1]["unavailable"], "its data directory is empty", "{answer:#}");
    }

    // Once the advice was followed, `why` reports both repairs, and `expect` finds no advice to replace a member.
    let data = cluster.members[0].folder().join("data");
    tools::run(command::kvorumutl().args(["recover", "--yes", "--data-dir"]).arg(data)).expect("the recovery succeeds");
    for name in ["m-2", "m-3"] {
        expect(&[&urls[0]], "repaired-member", &["was repaired", name]).await;
    }
}

#[tokio::test]
async fn a_follower_reports_the_span_of_the_leaders_archive() {
    let folder = Folder::new();
    let archive = format!("--archive={}", folder.path().display());
    let cluster = process::Cluster::bootstrap(&[&Program::new("m", &tools::kvorum()); 2], &[&archive]).await;
    cluster.move_leader(0).await;
    let revision = cluster.client(0).put("a", b"1").await;

    let archive = || {
        let (_, body) =
            kvorum_testkit::http::post(cluster.members[1].url(), "/v3/diagnostics/report", r#"{"of_leader": true}"#);
        serde_json::from_str::<Value>(&body).expect("JSON")["reports"][0]["archive"].take()
    };
    let has_put = |archive: &Value| {
        archive["summary"].as_str().is_some_and(|text| text.ends_with(&format!("(revision {revision}).")))
    };
    until_value("the archive has the put", archive, has_put).await;

    let archive = archive();
    assert!(archive["is_sound"] == true && archive["summary"].to_string().contains("restored from 20"), "{archive}");
}
