use kvorum_testkit::name_server::{NameServer, Service as Record};

use super::*;
use crate::dns::clients;
use crate::dns::records::{RECORDS_MAX, record_name, service_name};

fn record(priority: u16, weight: u16, port: u16, target: &str) -> Record {
    (priority, weight, port, target.to_owned())
}

fn servers(of: &[&NameServer]) -> NameServers {
    NameServers::new(of.iter().map(|server| server.address()).collect())
}

#[test]
fn reads_the_configuration_of_the_system() {
    let text = b"# office\nnameserver 10.0.0.1\nnameserver fe80::1\nnonsense\nsearch example.org lab.example.org.\n\
                 options ndots:2 timeout:9999 attempts:0\n";
    let read = NameServers::read(text);
    let addresses: Vec<String> = read.servers.iter().map(ToString::to_string).collect();
    assert_eq!(addresses, ["10.0.0.1:53", "[fe80::1]:53"]);
    assert_eq!((read.dots_min, read.timeout, read.attempts), (2, Duration::from_secs(30), 1));
    assert_eq!(read.candidates("a.b."), ["a.b"]);
    assert_eq!(read.candidates("a.b"), ["a.b.example.org", "a.b.lab.example.org", "a.b"]);
    assert_eq!(read.candidates("a.b.c"), ["a.b.c", "a.b.c.example.org", "a.b.c.lab.example.org"]);
    let none: Vec<String> = NameServers::read(b"").servers.iter().map(ToString::to_string).collect();
    assert_eq!(none, ["127.0.0.1:53", "[::1]:53"]);
}

#[test]
fn names_contain_service_and_suffix() {
    assert_eq!(record_name(&service_name("etcd-server", true, ""), "a.org"), "_etcd-server-ssl._tcp.a.org");
    assert_eq!(record_name(&service_name("etcd-server", false, "blue"), "a.org"), "_etcd-server-blue._tcp.a.org");
}

#[tokio::test]
async fn endpoints_are_sorted_by_tls_then_priority_then_weight() {
    let secure = vec![record(20, 0, 1, "c.org"), record(10, 1, 2, "b.org"), record(10, 9, 3, "a.org")];
    let plain = vec![record(0, 0, 4, "d.org")];
    let server = NameServer::start([
        ("_etcd-client-ssl._tcp.example.org", secure),
        ("_etcd-client._tcp.example.org", plain.clone()),
        ("_etcd-client-blue._tcp.example.org", plain),
    ]);
    let found = async |suffix| {
        let found = clients::find(&servers(&[&server]), "example.org", suffix).await.expect("records exist");
        found.iter().map(clients::ClientService::endpoint).collect::<Vec<_>>()
    };
    assert_eq!(found("").await, ["https://a.org:3", "https://b.org:2", "https://c.org:1", "http://d.org:4"]);
    assert_eq!(found("blue").await, ["http://d.org:4"]);
}

/// The form of these texts is that of Go's resolver.
#[tokio::test]
async fn errors_name_the_query_and_the_name_server() {
    let server = NameServer::start([("empty", Vec::new())]);
    let servers = servers(&[&server]);
    let address = server.address();
    for name in ["missing", "empty"] {
        let error = servers.services(name).await.expect_err(name);
        assert_eq!(error.to_string(), format!("lookup {name} on {address}: no such host"));
    }
    let error = clients::find(&servers, "a.org", "").await.expect_err("no record exists").to_string();
    let [secure, plain] = ["_etcd-client-ssl._tcp.a.org", "_etcd-client._tcp.a.org"]
        .map(|name| format!("lookup {name} on {address}: no such host"));
    assert_eq!(error, format!("dns lookup errors: {secure} and {plain}"));
}

#[tokio::test]
async fn large_answers_come_by_tcp_and_too_many_records_are_refused() {
    let many = |count| (0..count).map(|port| record(0, 0, port, "a-host-with-a-long-name.example.org")).collect();
    let max = u16::try_from(RECORDS_MAX).expect("a small number");
    let server = NameServer::start([("most", many(max)), ("more", many(max + 1))]);
    let servers = servers(&[&server]);
    assert_eq!(servers.services("most").await.map(|found| found.len()), Ok(RECORDS_MAX));
    let error = servers.services("more").await.expect_err("too many records");
    assert!(error.to_string().ends_with("the answer has more than 64 SRV records"), "{error}");
}

#[tokio::test]
async fn a_target_with_separators_is_refused() {
    let server = NameServer::start([("a", vec![record(0, 0, 1, "x=http://evil,y")])]);
    let error = servers(&[&server]).services("a").await.expect_err("no host name");
    assert!(error.to_string().contains("invalid names"), "{error}");
}

/// Answers with another id, another question or without the answer bit may come from anybody. Nonsense and failures
/// make the next name server answer.
#[tokio::test]
async fn broken_answers_are_not_believed() {
    let good = NameServer::start([("a.org", vec![record(0, 0, 1, "b.org")])]);
    let corrupt = |change: fn(&mut Vec<u8>)| {
        NameServer::answer_with(move |query| {
            let mut answer = query.to_vec();
            answer[2] |= 0x80;
            change(&mut answer);
            answer
        })
    };
    let broken = [
        corrupt(|answer| answer[0] ^= 1),
        corrupt(|answer| answer[2] &= !0x80),
        corrupt(|answer| answer[13] ^= 1),
        corrupt(|answer| answer.truncate(5)),
        corrupt(|answer| answer[7] = 200),
        corrupt(|answer| answer[3] = 2),
    ];
    for bad in &broken {
        let mut both = servers(&[bad, &good]);
        both.timeout = Duration::from_millis(50);
        assert_eq!(both.services("a.org").await.map(|found| found[0].target.clone()), Ok("b.org".to_owned()));
        both.servers.truncate(1);
        both.attempts = 1;
        both.services("a.org").await.expect_err("no good answer");
    }
}

#[tokio::test]
async fn all_pointer_records_of_an_address_are_read() {
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::{PTR, RData};
    let server = NameServer::answer_with(|query| {
        let mut answer = Packet::parse(query).expect("a valid query").into_reply();
        *answer.opt_mut() = None;
        let question = answer.questions[0].clone();
        let known = ["1.2.0.192.in-addr.arpa".to_owned(), format!("b.a.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(22))];
        if question.qtype == QTYPE::TYPE(TYPE::PTR) && known.contains(&question.qname.to_string()) {
            answer.answers.extend(["first.example", "no name", "m1.etcd"].map(|name| {
                ResourceRecord::new(question.qname.clone(), CLASS::IN, 60, RData::PTR(PTR(Name::new_unchecked(name))))
            }));
        }
        answer.build_bytes_vec().expect("the answer can be encoded")
    });
    let names = async |address: &str| servers(&[&server]).names(address.parse().expect("an address")).await;
    for address in ["192.0.2.1", "2001:db8::ab"] {
        assert_eq!(names(address).await.expect("records exist"), ["first.example", "m1.etcd"]);
    }
    assert!(names("192.0.2.2").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_lookup_ends_after_a_minute() {
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let mut servers = NameServers::new(vec![silent.local_addr().expect("an address")]);
    for (attempts, seconds) in [(2, 50), (5, 60)] {
        servers.timeout = Duration::from_secs(25);
        servers.attempts = attempts;
        let began = tokio::time::Instant::now();
        servers.services("a.org.").await.expect_err("no answer");
        assert_eq!(began.elapsed().as_secs(), seconds);
    }
}
