//! The kernel's buffers for sockets, which count towards the limit of a cgroup of version 2.

use std::io::Write;
use std::net::TcpStream;

use kvorum_api::framing::frame_of;
use kvorum_testkit::client::key_range;
use kvorum_testkit::frames::{DATA, END_STREAM, PREFACE, SETTINGS, WINDOW_UPDATE, frame};
use kvorum_testkit::http;
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::{until, until_value};

use super::raw_fleet::headers;
use super::{LIMIT_MIB, MEGABYTE, start};

/// The state of an open connection in `/proc/net/tcp`.
const ESTABLISHED: &str = "01";

/// Asks for the key `large` many times, with HTTP/2 windows that hold nothing back, and never reads from the socket.
fn stall(member: &Member) -> TcpStream {
    let window = (1_u32 << 30).to_be_bytes();
    let settings = frame(SETTINGS, 0, 0, &[&[0, 4], &window[..]].concat());
    let mut frames = [PREFACE, &settings, &frame(WINDOW_UPDATE, 0, 0, &window)].concat();
    for stream in (1..16).step_by(2) {
        frames.extend(headers(stream, "Range"));
        frames.extend(frame(DATA, END_STREAM, stream, &frame_of(&key_range("large"))));
    }

    let mut socket = TcpStream::connect(member.url().trim_start_matches("http://")).expect("the member listens");
    socket.write_all(&frames).expect("it is open");
    socket
}

/// For each of the member's sockets to these clients that has bytes to send: whether it is open, and how many bytes.
fn send_queues(member: &Member, clients: &[TcpStream]) -> Vec<(bool, usize)> {
    let port_of = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
    let own = member.url().rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let ports = Vec::from_iter(clients.iter().map(|client| client.local_addr().ok().map(|address| address.port())));
    let queue = |line: &str| {
        let [_, local, remote, state, queues, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let bytes = usize::from_str_radix(queues.split_once(':')?.0, 16).ok().filter(|bytes| *bytes > 0)?;
        (port_of(local) == own && ports.contains(&port_of(remote))).then_some((state == ESTABLISHED, bytes))
    };
    std::fs::read_to_string("/proc/net/tcp").expect("Linux has it").lines().filter_map(queue).collect()
}

#[tokio::test]
async fn clients_that_read_nothing_leave_little_in_the_kernel_and_nothing_once_they_are_closed() {
    let Some((member, peak)) = start() else { return };
    member.client().put("large", vec![7; MEGABYTE]).await;
    let clients = Vec::from_iter((0..100).map(|_| stall(&member)));
    member.until_logged("closed a connection whose client had stopped reading").await;

    let queues = until("the closed connections have left the kernel, and others wait for their clients", async || {
        let queues = send_queues(&member, &clients);
        let are_open = !queues.is_empty() && queues.iter().all(|(is_open, _)| *is_open);
        if are_open { Ok(queues) } else { Err(format!("{queues:?}")) }
    })
    .await;
    assert!(queues.iter().all(|(_, bytes)| *bytes < 128 * 1024), "{queues:?}");
    peak.check();
}

#[tokio::test]
async fn socket_buffers_of_the_cgroup_leave_less_memory_for_keys() {
    let Some((member, _)) = start() else { return };
    let index_max = || http::metric(member.url(), "kvorum_memory_index_limit_bytes").map(|bytes| bytes as u64);
    let set_buffers = |mebibytes: u64| {
        let statistics = format!("anon 1\nsock {}\nsock_throttled 1\n", mebibytes << 20);
        std::fs::write(member.folder().join("group/memory.stat"), statistics).expect("it can be written");
    };
    let small = Some((LIMIT_MIB / 8) << 20);

    set_buffers(LIMIT_MIB * 3 / 4);
    until_value("the index has only its floor", index_max, |bytes| bytes.is_some() && *bytes < small).await;
    set_buffers(0);
    until_value("the index has its room again", index_max, |bytes| *bytes > small).await;
}
