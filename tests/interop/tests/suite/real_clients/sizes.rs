//! Other people's HTTP/2 stacks, with values of every allowed size: near and far, with little memory and without a
//! limit.
//!
//! Each has a program in `tests/clients` that takes a URL, a number of writers, and sizes. It opens a watch. Then, for
//! each size, the writers put a value each at the same time on one connection, and the program prints the sizes that a
//! list and the watch give it. Any error ends it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_testkit::certificates::{self, Authority, CertificateSpec};
use kvorum_testkit::network::{Network, PeerPort};
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};

pub const WRITERS: usize = 4;

/// Around the size of a frame, the windows with which streams begin, and the limit of a request.
pub const SIZES: [usize; 8] = [1, 1_000, 16_384, 65_535, 65_536, 200_000, 1 << 20, 1_572_000];

/// How often a near client goes through the sizes. A wrong window breaks only a few puts in a hundred.
const NEAR_ROUNDS: usize = 5;

const FAR_ROUND_TRIP: Duration = Duration::from_millis(100);

pub const LITTLE_MEMORY: &str = "--memory-limit-bytes=268435456";

/// How a program reaches the server. etcd serves its JSON gateway over HTTP/2 only with TLS.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Interface {
    Grpc,
    GatewayWithTls,
}

/// The ends of a relay in front of a client port.
struct Distance {
    near_end: String,
    far_end: SocketAddr,
}

impl PeerPort for Distance {
    fn advertised_url(&self) -> &str {
        &self.near_end
    }

    fn listen_behind_relay(&mut self) -> SocketAddr {
        self.far_end
    }
}

/// Runs a program against `url`, and returns what it prints. A program that hangs is ended.
pub fn run(program: &Command, url: &str, rounds: usize, authority: Option<&Path>) -> Result<String, String> {
    let mut command = Command::new("timeout");
    command.arg(kvorum_testkit::wait::LONG.as_secs().to_string()).arg(program.get_program()).args(program.get_args());
    command.arg(url).arg(WRITERS.to_string()).args(SIZES.repeat(rounds).iter().map(usize::to_string));
    command.current_dir(program.get_current_dir().unwrap_or(Path::new(".")));
    tools::run(command.envs(authority.map(|file| ("SSL_CERT_FILE", file))))
}

fn run_on(server: &Path, flags: &[&str], is_far: bool, interface: Interface, program: &Command) -> String {
    let (folder, authority) = (Folder::new(), Authority::new("authority"));
    let authority_file = certificates::write(folder.path(), "authority.crt", authority.pem());
    let issued = authority.issue(CertificateSpec { names: &["127.0.0.1"], ..CertificateSpec::default() });
    let (certificate, key) = certificates::write_pair(folder.path(), "member", &issued);
    let tls = [format!("--cert-file={}", certificate.display()), format!("--key-file={}", key.display())];
    let tls = tls.iter().map(String::as_str).filter(|_| interface == Interface::GatewayWithTls);
    let flags = Vec::from_iter(tls.chain(flags.iter().copied()).chain(["--unsafe-no-fsync"]));
    let member = Member::start(server, &flags).expect("the server must start");

    let (scheme, address) = member.url().split_once("://").expect("a URL");
    let near_end = format!("{scheme}://{}", free_address());
    let mut distance = Distance { near_end, far_end: address.parse().expect("an address") };
    let network = Network::between([&mut distance]).expect("a relay starts");
    network.set_round_trip(FAR_ROUND_TRIP);

    let (url, rounds) = if is_far { (distance.advertised_url(), 1) } else { (member.url(), NEAR_ROUNDS) };
    let printed = run(program, url, rounds, Some(&authority_file));
    printed.unwrap_or_else(|error| panic!("on {} with {flags:?}, far: {is_far}: {error}", server.display()))
}

fn compare(interface: Interface, program: &Command) {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let server = tools::server_under_test();
    let near = run_on(&etcd, &[], false, interface, program);
    assert_eq!(near.lines().count(), NEAR_ROUNDS * SIZES.len());
    let far = String::from_iter(near.split_inclusive('\n').take(SIZES.len()));

    let check = |flags: &[&str], is_far| {
        let expected = if is_far { &far } else { &near };
        assert_eq!(run_on(&server, flags, is_far, interface, program), *expected, "{flags:?}, far: {is_far}");
    };
    // A far client mostly waits.
    std::thread::scope(|threads| {
        threads.spawn(|| check(&[], true));
        threads.spawn(|| check(&[LITTLE_MEMORY], true));
        check(&[], false);
        check(&[LITTLE_MEMORY], false);
    });
}

fn source(path: &str) -> PathBuf {
    tools::workspace_root().join("tests/clients").join(path)
}

fn compare_go(interface: Interface, name: &str) {
    let Some(program) = tools::or_skip(tools::go_program(name)) else { return };
    compare(interface, &Command::new(program));
}

fn compare_java(interface: Interface, class: &str) {
    let Some(libraries) = tools::or_skip(tools::java_libraries()) else { return };
    let classes = Folder::new();
    let class_path = format!("{}:{}/*", classes.path().display(), libraries.display());
    let mut javac = Command::new("javac");
    // The excepted findings are about the libraries' files.
    javac
        .args(["--release=25", "-Xlint:all,-classfile,-path", "-Werror", "-cp", &class_path, "-d"])
        .arg(classes.path());
    tools::run(javac.arg(source(&format!("java/{class}.java")))).expect("the program compiles");
    compare(interface, Command::new("java").args(["-cp", &class_path, class]));
}

#[test]
fn grpc_of_go() {
    compare_go(Interface::Grpc, "sizes");
}

#[test]
fn net_http_of_go() {
    compare_go(Interface::GatewayWithTls, "sizes-http");
}

#[test]
fn grpc_java() {
    compare_java(Interface::Grpc, "SizesWithJetcd");
}

#[test]
fn http_client_of_the_jdk() {
    compare_java(Interface::GatewayWithTls, "SizesWithJdk");
}

#[test]
fn grpcio_of_python() {
    let Some(python) = tools::or_skip(tools::python_with_clients()) else { return };
    compare(Interface::Grpc, Command::new(python).arg(source("python/sizes.py")));
}

#[test]
fn grpc_js() {
    let Some(modules) = tools::or_skip(tools::node_modules("node")) else { return };
    compare(Interface::Grpc, Command::new("node").current_dir(modules).arg(source("node/sizes.mjs")));
}

#[test]
fn http_client_of_dotnet() {
    let Some(program) = tools::or_skip(tools::dotnet_program()) else { return };
    compare(Interface::Grpc, Command::new("dotnet").arg(program));
}
