//! The life of clusters that the Helm chart runs: first starts, lost volumes, changes of size, and restores.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use kvorum_testkit::certificates::write;
use kvorum_testkit::command::Outcome;
use kvorum_testkit::tools;
use serde_json::json;

use super::node::Node;
use super::release::{Release, block_of_manual, id_of};

/// Posts to the JSON gateway of the first member through a forwarded port, with the files in the folder of a secret.
fn post(node: &Node, secret: &Path, files: &[(&str, &str)], path: &str, body: &str) -> Result<String, String> {
    let mut curl = Command::new(tools::program("curl").expect("CI has curl"));
    curl.args(["--silent", "--show-error", "--noproxy", "*", "--data", body]);
    for (flag, file) in files {
        curl.arg(flag).arg(secret.join(file));
    }
    tools::run(curl.arg(format!("https://127.0.0.1:{}{path}", node.client_port(0))))
}

const AUTHORITY: (&str, &str) = ("--cacert", "ca.crt");
const PUT: &str = r#"{"key": "YQ=="}"#;
const LOGIN: &str = r#"{"name": "root", "password": "secret"}"#;

/// The command that a line of the manual runs with `kubectl exec`, without its redirection.
fn exec_of_manual(text: &str) -> String {
    let block = block_of_manual("sh", text);
    let line = block.lines().find(|line| line.contains(text)).expect("the block has the text");
    let command = line.split_once(" -- ").expect("it runs in a pod").1;
    command.split(['<', '>']).next().expect("there is a first part").trim().to_owned()
}

#[tokio::test]
async fn three_members_with_tls_start_lose_a_volume_grow_and_shrink() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    write(release.folder(), "password", "secret\n");
    release.kubectl("create secret generic root --from-file=password");

    // The very first answer to a client without a login is a refusal.
    release.start("auth.enabled=true,auth.rootPasswordSecret=root,tls.clients={web}").await;
    let web = release.node.secret("db-client-web");
    let files = [AUTHORITY, ("--cert", "tls.crt"), ("--key", "tls.key")];
    let answer = release.until("a member answers", |node| post(node, &web, &files, "/v3/kv/put", PUT)).await;
    assert!(answer.contains("user name is empty"), "{answer}");
    let first = release.members().await;
    let answer = post(&release.node, &web, &files, "/v3/auth/authenticate", LOGIN).expect("the member answers");
    assert!(answer.contains("\"token\""), "{answer}");
    post(&release.node, &web, &[AUTHORITY], "/v3/auth/authenticate", LOGIN).expect_err("a certificate is required");
    release.node.exec("db-0", "kvorumctl --user=root:secret put greeting hello").check(0, &[]);

    // While the founders are still named.
    release.lose_volume("db-0");
    let second = release.members().await;
    assert_ne!(id_of(&first, "db-0"), id_of(&second, "db-0"));
    release.check_key("db-0");

    let process_id = release.node.process_id("db-1");
    release.set("members=5,tls.users={app}").await;
    release.check_key("db-4");
    assert_eq!(release.founders(), "");
    let app = release.node.secret("db-user-app");
    let mut as_app = release.node.command_in("db-4", "kvorumctl get greeting");
    as_app.env("KVORUMCTL_CERT", app.join("tls.crt")).env("KVORUMCTL_KEY", app.join("tls.key"));
    Outcome::from(as_app.output().expect("the tool starts")).check(1, &["permission denied"]);

    // Only removed members exit.
    assert_eq!(release.node.restarts, 0);
    assert_eq!(release.set("members=3").await, second);
    assert_eq!(release.node.process_id("db-1"), process_id, "a change of size restarts no member");

    release.create_claim("data-db-3");
    release.check_refused("members=5", "data-db-3 is that of a removed member");
    release.report_ready(2);
    release.check_refused("extraFlags={--log-level=warn}", "a restart would cost the quorum");
    release.report_ready(3);
    assert_eq!(release.set("extraFlags={--log-level=warn}").await, second);
    assert_ne!(release.node.process_id("db-1"), process_id);
    release.check_key("db-1");
}

#[tokio::test]
async fn one_member_with_a_password_is_restored_from_its_archive_as_three_and_shrinks() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    write(release.folder(), "password", "se:cret\n");
    release.kubectl("create secret generic root --from-file=password");

    // A failed installation has left an empty claim.
    release.create_claim("data-db-0");
    let values = "tls.enabled=false,auth.enabled=true,auth.rootPasswordSecret=root,archive.claim=backups";
    release.set(&format!("members=1,{values}")).await;
    release.node.exec("db-0", "kvorumctl put greeting hello").check(0, &[]);
    release.node.exec("db-0", "kvorumctl --password=se:cret get greeting").check(0, &["hello"]);
    release.node.exec("db-0", "kvorumctl --password=wrong get greeting").check(2, &["authentication failed"]);

    release.report_ready(1);
    release.set("members=1").await;
    assert_eq!(release.founders(), "");
    release.check_refused("restore.at=latest", "restore applies only to a new cluster");

    let diff = "kvorumctl archive diff --archive=/var/lib/archive --from=1 --to=latest greeting";
    let is_archived = |node: &Node| node.exec("db-0", diff).output.contains("hello").then_some(());
    release.until("the archive has the key", |node| is_archived(node).ok_or_else(String::new)).await;
    release.lose_volume("db-0");
    release.uninstall();
    let restore = format!("members=3,{values},restore.at=latest");
    release.check_refused(&restore, "a restore overwrites nothing");
    release.kubectl("delete pvc data-db-0");
    let restored = release.set(&restore).await;
    release.check_key("db-2");

    // The value stays, but a member that loses its volume gets the cluster's data.
    release.node.exec("db-0", "kvorumctl put later yes").check(0, &[]);
    release.lose_volume("db-0");
    let replaced = release.members().await;
    assert_ne!(id_of(&replaced, "db-0"), id_of(&restored, "db-0"));
    assert_eq!(release.node.restarts, 0);
    assert_eq!(id_of(&release.set("members=1").await, "db-0"), id_of(&replaced, "db-0"));
    release.node.exec("db-0", "kvorumctl get later").check(0, &["yes"]);
}

#[tokio::test]
async fn a_snapshot_leaves_a_pod_and_begins_new_clusters_without_volumes_or_client_certificates() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    release.kubectl("create secret generic root --from-literal=word=secret");
    let values = "volume.enabled=false,tls.requireClientCertificates=false,\
                  auth.enabled=true,auth.rootPasswordSecret=root,auth.rootPasswordKey=word";
    release.set(&format!("members=1,{values}")).await;
    let authority = release.folder().to_owned();
    fs::copy(release.node.secret("db-user-root").join("ca.crt"), authority.join("ca.crt")).expect("the file exists");
    release.node.exec("db-0", "kvorumctl put greeting hello").check(0, &[]);
    let backup = release.node.volume("backups").join("backup.db");
    let mut save = release.node.command_in("db-0", &exec_of_manual("snapshot save -"));
    Outcome::from(save.stdout(File::create(&backup).expect("a file")).output().expect("it starts")).check(0, &[]);

    // The only member begins anew, also after an upgrade.
    release.report_ready(1);
    release.set("members=1").await;
    release.node.delete("db-0");
    release.members().await;
    assert_eq!(release.node.exec("db-0", "kvorumctl get greeting").check(0, &[]).output, "");

    release.uninstall();
    release.start(&format!("members=3,{values},restore.snapshot=upload")).await;
    let mut receive = release.node.command_in("db-0", &exec_of_manual("snapshot receive"));
    Outcome::from(receive.stdin(File::open(&backup).expect("a file")).output().expect("it starts")).check(0, &[]);
    release.members().await;
    release.check_key("db-2");
    release.node.delete("db-0");
    release.members().await;
    release.check_key("db-0");

    // The authority has outlived the first release.
    for (path, body, expected) in [("/v3/kv/put", PUT, "user name is empty"), ("/v3/auth/authenticate", LOGIN, "token")]
    {
        let answer = post(&release.node, &authority, &[AUTHORITY], path, body).expect("the member answers");
        assert!(answer.contains(expected), "{answer}");
    }

    release.uninstall();
    release.set(&format!("members=1,{values},restore.snapshot=backups/backup.db")).await;
    release.check_key("db-0");
    assert_eq!(release.node.restarts, 0);
}

#[tokio::test]
async fn authentication_by_certificate_is_turned_off_and_on_again() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    let check_status =
        |release: &Release, status| release.node.exec("db-0", "kvorumctl auth status").check(0, &[status]);
    release.set("members=1,auth.enabled=true").await;
    release.node.exec("db-0", "kvorumctl auth disable").check(1, &["--require-auth"]);

    release.set("auth.enabled=false").await;
    check_status(&release, "Status: true");
    release.node.exec("db-0", "kvorumctl auth disable").check(0, &[]);

    release.set("auth.enabled=true").await;
    check_status(&release, "Status: true");
}

#[tokio::test]
async fn a_trial_on_one_node_works_with_the_value_that_the_notes_name() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    release.node.pods_max = 1;
    release.kubectl("create serviceaccount default");
    let spec = json!({"containers": [{"name": "kvorum", "image": "kvorum"}]});
    let pending = |name| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    release.create(&pending("db-2"));
    let notes = release.apply("members=3").expect("it is installed");
    assert!(notes.contains("--set members=1"), "{notes}");
    release.create_claim("data-db-2");
    release.kubectl("label pvc data-db-2 app.kubernetes.io/instance=db");
    release.until("the first pod waits", |node| node.is_alive(0).then_some(()).ok_or_else(String::new)).await;

    release.set("members=1").await;
    release.node.exec("db-0", "kvorumctl put greeting hello").check(0, &[]);
    let process_id = release.node.process_id("db-0");
    release.set("members=1").await;
    assert_eq!(release.node.process_id("db-0"), process_id);

    // The claim of the pod without a node holds no member.
    release.uninstall();
    release.set("members=1").await;
    release.check_key("db-0");

    // A claim is older than this StatefulSet, so a pod without a node no longer shows that there are no data.
    release.uninstall();
    release.apply("members=3").expect("it is installed");
    let planned = release.apply("members=1 --dry-run=server").expect("it is rendered");
    assert!(planned.contains("db-shrink") && planned.contains(r#"founders: """#), "{planned}");
}

#[tokio::test]
async fn all_pods_stay_alive_after_the_majority_of_the_volumes_is_lost() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    release.set("members=3").await;
    release.report_ready(3);
    release.set("members=3").await;

    release.lose_volume("db-1");
    release.lose_volume("db-2");
    let are_alive = |node: &Node| (0..3).all(|number| node.is_alive(number)).then_some(()).ok_or_else(String::new);
    release.until("the empty members wait beside the survivor", are_alive).await;
    release.check_refused("extraFlags={--force-new-cluster}", "kvorumutl recover --data-dir /var/lib/kvorum/data");
    assert_eq!(release.node.restarts, 0);
}
