//! The files in `packaging/kubernetes`, as the Go program `tests/clients/kubernetes/cmd/manifests` decodes them with
//! the code of Kubernetes, cert-manager and Prometheus. kubeadm's member runs as a process: only addresses and folders
//! are replaced.

use std::path::PathBuf;
use std::process::Command;

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::ports::free_url;
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::until_value;
use kvorum_testkit::{Folder, http, tools};
use serde_json::Value;

pub fn folder() -> PathBuf {
    tools::workspace_root().join("packaging/kubernetes")
}

/// What the Go program prints, or None if the test must be skipped.
fn manifests(rendered: Option<PathBuf>) -> Option<Value> {
    let program = tools::or_skip(tools::kubernetes_program("manifests"))?;
    let printed = tools::run(Command::new(program).arg(folder()).args(rendered)).expect("the manifests are valid");
    Some(serde_json::from_str(&printed).expect("the program prints JSON"))
}

pub fn texts(list: &Value) -> Vec<String> {
    let texts = list.as_array().expect("a list").iter();
    texts.map(|text| text.as_str().expect("a text").to_owned()).collect()
}

/// Replaces variables and addresses, from first to last.
pub fn replaced(text: &str, replacements: &[(String, String)]) -> String {
    let replaced = replacements.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to));
    assert!(
        !replaced.contains("$(") && !replaced.contains(".svc:") && !replaced.contains(".local:"),
        "{replaced} has an unknown variable or host"
    );
    replaced
}

#[test]
fn the_chart_is_valid_with_all_its_options() {
    let Some(helm) = tools::or_skip(tools::program("helm")) else { return };
    let home = Folder::new();
    let helm = |arguments: &str| {
        let mut command = Command::new(&helm);
        tools::run(command.env_clear().env("HOME", home.path()).args(arguments.split(' ')).arg(folder()))
    };
    let options = "--set=image=kvorum,previousMembers=5,auth.enabled=true,tls.source=cert-manager,tls.users={app} \
                   --set=tls.clients={web},tls.extraHosts={192.0.2.1},restore.at=latest,restore.identitySecret=age \
                   --set=archive.url=s3://bucket/prefix,archive.credentialsSecret=s3,volume.storageClass=fast";
    for values in ["--set=image=kvorum", &format!("{options},alerts.enabled=true")] {
        helm(&format!("lint --strict {values}")).expect("the chart is valid");
    }
    for (values, refusal) in [
        ("members=3", "set image"),
        ("image=kvorum,members=2", "1, 3, 5"),
        ("image=kvorum,replicas=3", "replicas"),
        ("image=kvorum,tls.enabled=false,auth.enabled=true", "needs auth.rootPasswordSecret"),
        ("image=kvorum,archive.url=s3://bucket,archive.claim=backups", "either archive.url or archive.claim"),
    ] {
        let error = helm(&format!("template --set={values} db")).expect_err(values);
        assert!(error.split_once("stderr:").is_some_and(|(_, printed)| printed.contains(refusal)), "{error}");
    }

    for (previous, has_founders) in [(0, true), (1, false), (3, false)] {
        let rendered = helm(&format!("template --set=image=kvorum,tls.enabled=false,previousMembers={previous} db"));
        assert_eq!(rendered.expect("it is rendered").contains("founders: \"db-0="), has_founders, "{previous}");
    }

    let alerts = helm("template --set=image=kvorum,alerts.enabled=true -n shop db").expect("it is rendered");
    let rules = std::fs::read_to_string(folder().join("alerts.yaml")).expect("the rules exist");
    assert_eq!(alerts.matches(r#"{job="db", namespace="shop""#).count(), rules.matches("{job=").count() + 1);

    let rendered = helm(&format!("template {options} -n shop db")).expect("it is rendered");
    let Some(manifests) = manifests(Some(write(home.path(), "rendered.yaml", rendered))) else { return };
    let names = texts(&manifests["dns_names"]);
    let hosts = (0..5).map(|number| format!("db-{number}.db-members.shop.svc")).chain(["db.shop.svc".to_owned()]);
    hosts.for_each(|host| assert!(names.contains(&host), "{names:?} lacks {host}"));
}

/// Some exist only once there was an alarm.
#[tokio::test]
async fn the_metrics_of_the_alerts_exist() {
    let Some(manifests) = manifests(None) else { return };
    let folder = Folder::new();
    let archive = format!("--archive={}", folder.file("archive"));
    let member = Member::start(&tools::kvorum(), &[&archive]).expect("the member starts");
    let action = pb::alarm_request::AlarmAction::Activate.into();
    let alarm = pb::AlarmRequest { action, member_id: 1, alarm: pb::AlarmType::Nospace.into() };
    member.client().maintenance().alarm(alarm).await.expect("the alarm is raised");
    let (_, page) = http::get(member.url(), "/metrics");
    for metric in texts(&manifests["metrics"]) {
        let exists = |line: &str| line.strip_prefix(&metric).is_some_and(|rest| rest.starts_with(['{', ' ']));
        assert!(page.lines().any(exists), "an alert needs {metric}, which does not exist");
    }
}

#[tokio::test]
async fn the_static_pod_of_kubeadm_starts() {
    let Some(manifests) = manifests(None) else { return };
    let certificates = Folder::new();
    let authority = Authority::new("authority");
    write(certificates.path(), "ca.crt", authority.pem());
    let issued = authority.issue(CertificateSpec { names: &["127.0.0.1"], ..CertificateSpec::default() });
    for name in ["server", "peer"] {
        write_pair(certificates.path(), name, &issued);
    }
    // The flags only tell that the member's URLs begin with https.
    let mut member = Member::prepare(&tools::server_under_test(), &["--cert-file=x", "--peer-cert-file=x"]);
    let metrics_url = free_url();
    let replacements = [
        ("NODE_NAME", member.name.clone()),
        ("https://127.0.0.1:2379", free_url().replace("http:", "https:")),
        ("https://NODE_ADDRESS:2379", member.url().to_owned()),
        ("https://NODE_ADDRESS:2380", member.peer_url().to_owned()),
        ("http://127.0.0.1:2381", metrics_url.clone()),
        ("/var/lib/etcd", member.folder().file("data")),
        ("/etc/kubernetes/pki/etcd", certificates.path().display().to_string()),
    ];
    let replacements = replacements.map(|(from, to)| (from.to_owned(), to));
    let command = texts(&manifests["static_pod"]["command"]);
    member.set_flags(command[1..].iter().map(|argument| replaced(argument, &replacements)).collect());
    member.restart().expect("the pod starts");
    let probes = || ["/livez", "/readyz"].map(|path| http::get(&metrics_url, path).0);
    until_value("the probes succeed", probes, |codes| *codes == [200; 2]).await;
}
