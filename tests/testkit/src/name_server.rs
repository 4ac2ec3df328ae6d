//! A name server with the SRV records of one test. It answers by UDP, and by TCP on the same port.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord};

/// Larger answers are only given by TCP.
const UDP_BYTES_MAX: usize = 1232;

/// Priority, weight, port and target of an SRV record.
pub type Service = (u16, u16, u16, String);

/// A running name server. Stops when dropped.
pub struct NameServer {
    address: SocketAddr,
    is_stopping: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl NameServer {
    /// Starts a name server with these records. Other names do not exist.
    pub fn start<'a>(records: impl IntoIterator<Item = (&'a str, Vec<Service>)>) -> NameServer {
        let records: HashMap<String, Vec<Service>> =
            records.into_iter().map(|(name, services)| (name.to_owned(), services)).collect();
        Self::answer_with(move |query| respond(&records, query))
    }

    /// Starts a name server that answers with any bytes: the argument gets a query and returns the answer.
    pub fn answer_with(respond: impl Fn(&[u8]) -> Vec<u8> + Send + Sync + 'static) -> NameServer {
        let (datagrams, streams) = bind();
        let address = datagrams.local_addr().expect("the socket is bound");
        let is_stopping = Arc::new(AtomicBool::new(false));
        let respond = Arc::new(respond);
        let by_udp = (Arc::clone(&is_stopping), Arc::clone(&respond));
        let by_tcp = (Arc::clone(&is_stopping), respond);
        let threads = vec![
            std::thread::spawn(move || answer_datagrams(&datagrams, &by_udp.0, &*by_udp.1)),
            std::thread::spawn(move || answer_streams(&streams, &by_tcp.0, &*by_tcp.1)),
        ];
        NameServer { address, is_stopping, threads }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Release);
        // Wake both threads.
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0));
        drop(socket.and_then(|socket| socket.send_to(&[], self.address)));
        drop(TcpStream::connect(self.address));
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

/// Opens both sockets on the same free port.
fn bind() -> (UdpSocket, TcpListener) {
    loop {
        let streams = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        if let Ok(datagrams) = UdpSocket::bind(streams.local_addr().expect("the socket is bound")) {
            return (datagrams, streams);
        }
    }
}

fn answer_datagrams(socket: &UdpSocket, is_stopping: &AtomicBool, respond: &dyn Fn(&[u8]) -> Vec<u8>) {
    let mut buffer = [0; UDP_BYTES_MAX];
    while let Ok((count, from)) = socket.recv_from(&mut buffer) {
        if is_stopping.load(Ordering::Acquire) {
            return;
        }
        let mut answer = respond(&buffer[..count]);
        if answer.len() > UDP_BYTES_MAX {
            let mut packet = Packet::parse(&answer).expect("a valid answer");
            packet.answers.clear();
            packet.set_flags(PacketFlag::TRUNCATION);
            answer = packet.build_bytes_vec().expect("the answer can be encoded");
        }
        drop(socket.send_to(&answer, from));
    }
}

fn answer_streams(listener: &TcpListener, is_stopping: &AtomicBool, respond: &dyn Fn(&[u8]) -> Vec<u8>) {
    while let Ok((mut stream, _)) = listener.accept() {
        if is_stopping.load(Ordering::Acquire) {
            return;
        }
        let mut length = [0; 2];
        if stream.read_exact(&mut length).is_err() {
            continue;
        }
        let mut query = vec![0; usize::from(u16::from_be_bytes(length))];
        if stream.read_exact(&mut query).is_ok() {
            let answer = respond(&query);
            let length = u16::try_from(answer.len()).expect("the answer fits into a message");
            drop(stream.write_all(&[&length.to_be_bytes()[..], &answer].concat()));
        }
    }
}

fn respond(records: &HashMap<String, Vec<Service>>, query: &[u8]) -> Vec<u8> {
    let mut packet = Packet::parse(query).expect("a valid query");
    let name = packet.questions[0].qname.clone();
    *packet.opt_mut() = None;
    let mut answer = packet.into_reply();
    match records.get(&name.to_string()) {
        Some(services) => answer.answers.extend(services.iter().map(|(priority, weight, port, target)| {
            let target = Name::new(target).expect("a valid domain name");
            let data = SRV { priority: *priority, weight: *weight, port: *port, target };
            ResourceRecord::new(name.clone(), CLASS::IN, 60, RData::SRV(data))
        })),
        None => *answer.rcode_mut() = RCODE::NameError,
    }
    answer.build_bytes_vec().expect("the answer can be encoded")
}
