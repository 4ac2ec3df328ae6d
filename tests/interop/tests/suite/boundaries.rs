//! Where responses begin and end, beside etcd: HTTP chunks, WebSocket messages, the events that share a response, and
//! the ends of streams. Other comparisons decode the responses first, and so cannot see this.

mod grpc;
mod json;

use std::fmt::Debug;
use std::path::Path;

use kvorum_testkit::process::Member;
use kvorum_testkit::tools;
use kvorum_testkit::wait::in_time;

/// Observes etcd and the server under test, which must look the same. `observe` gets the program and a member of it.
async fn compare<T: PartialEq + Debug>(flags: &[&str], observe: impl AsyncFn(&Path, &Member) -> T) {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let mut seen = Vec::new();
    for program in [etcd, tools::server_under_test()] {
        let flags = [&["--unsafe-no-fsync"], flags].concat();
        let member = Member::start(&program, &flags).expect("the member starts");
        seen.push(in_time("the observation ends", observe(&program, &member)).await);
    }
    println!("{:?}", seen[0]);
    assert_eq!(seen[1], seen[0], "the right side is etcd's");
}
