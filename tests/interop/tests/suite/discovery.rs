//! Members and clients of etcd and of the server under test find each other: through a discovery service, and at
//! sockets in the file system.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, run, tools};

const START_TIME_MAX: Duration = Duration::from_secs(60);

#[test]
fn members_of_both_programs_register_at_either() {
    let server = tools::server_under_test();
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    for service in [&server, &etcd] {
        run(async {
            let service = Member::start(service, &[]).expect("the service starts");
            service.client().put("/_etcd/registry/token/_config/size", "3").await;
            let flags = [
                "--initial-cluster=".to_owned(),
                "--discovery-token=token".to_owned(),
                format!("--discovery-endpoints={}", service.url()),
            ];
            let mut members = [&server, &etcd, &server].map(|program| Member::prepare(program, &[]));
            for (index, member) in members.iter_mut().enumerate() {
                member.name = format!("m{index}");
                member.set_flags(flags.to_vec());
                member.launch().expect("a member starts");
            }
            for member in &mut members {
                member.wait_until_ready(START_TIME_MAX).expect("the members find each other");
            }
            members[0].client().put("a", "1").await;
            for member in &members {
                assert_eq!(member.client().get("a").await.as_deref(), Some("1"), "{}", member.name);
            }
        });
    }
}

#[test]
fn clients_of_both_programs_use_the_sockets_of_either() {
    let server = tools::server_under_test();
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let Some(etcdctl) = tools::or_skip(tools::etcdctl()) else { return };
    for server in [&server, &etcd] {
        let folder = Folder::new();
        let endpoint = format!("unix://{}", folder.file("socket"));
        let flags = [format!("--listen-client-urls={endpoint}"), format!("--advertise-client-urls={endpoint}")];
        let flags = flags.each_ref().map(String::as_str);
        let mut member = Member::prepare_in(folder, server, &flags);
        member.restart().expect("the member starts");
        let call = |client: &Path, arguments: &[&str]| {
            let output = tools::run(Command::new(client).args(["--endpoints", &endpoint]).args(arguments));
            output.unwrap_or_else(|error| panic!("{}: {error}", client.display()))
        };
        for client in [&etcdctl, &tools::kvorumctl()] {
            call(client, &["put", "a", "1"]);
            assert_eq!(call(client, &["get", "a", "--print-value-only"]), "1\n");
            assert!(call(client, &["member", "list"]).contains(&endpoint));
        }
    }
}
