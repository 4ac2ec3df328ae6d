//! Queries name servers as Go's resolver does, which etcd uses: those of `/etc/resolv.conf`, with its search list and
//! options; by UDP, and by TCP if the answer does not fit.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use resolv_conf::ScopedIp;
use simple_dns::rdata::OPT;
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout_at};

use crate::dns::records::{LookupError, QueryError, Service, pointer_name, pointers, services};

const CONFIGURATION: &str = "/etc/resolv.conf";
const PORT: u16 = 53;

/// Largest answer by UDP; it passes through every network unfragmented.
const UDP_BYTES_MAX: u16 = 1232;

/// How long a lookup may take in all, whatever `/etc/resolv.conf` says, and however slowly name servers answer.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(60);

/// Number of name servers that are asked, as in every resolver.
const SERVERS_MAX: usize = 3;

/// Upper limits for the options of `/etc/resolv.conf`.
const DOTS_MAX: u32 = 15;
const ATTEMPTS_MAX: u32 = 5;
const TIMEOUT_SECONDS_MAX: u32 = 30;

/// The name servers to ask, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameServers {
    servers: Vec<SocketAddr>,
    /// Domains that are appended to names without a dot at their end.
    search: Vec<String>,
    /// A name with fewer dots is first looked up in the search domains.
    dots_min: u32,
    timeout: Duration,
    attempts: u32,
}

impl NameServers {
    /// These name servers, without search domains.
    #[must_use]
    pub fn new(servers: Vec<SocketAddr>) -> Self {
        Self { servers, search: Vec::new(), dots_min: 1, timeout: Duration::from_secs(5), attempts: 2 }
    }

    /// The name servers of this machine. Without a readable configuration it is one on this machine.
    #[must_use]
    pub fn system() -> Self {
        Self::read(&std::fs::read(CONFIGURATION).unwrap_or_default())
    }

    fn read(text: &[u8]) -> Self {
        // Like other resolvers, ignores lines that it does not understand.
        let (config, _) = resolv_conf::Config::parse_with_errors(text);
        let address = |ip: &ScopedIp| match ip {
            ScopedIp::V4(ip) => SocketAddr::new(IpAddr::V4(*ip), PORT),
            ScopedIp::V6(ip, _) => SocketAddr::new(IpAddr::V6(*ip), PORT),
        };
        let mut servers: Vec<SocketAddr> = config.nameservers.iter().take(SERVERS_MAX).map(address).collect();
        if servers.is_empty() {
            let own = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
            servers = own.map(|ip| SocketAddr::new(ip, PORT)).to_vec();
        }
        Self {
            servers,
            search: config.get_last_search_or_domain().map(|domain| domain.trim_end_matches('.').to_owned()).collect(),
            dots_min: config.ndots.min(DOTS_MAX),
            timeout: Duration::from_secs(config.timeout.clamp(1, TIMEOUT_SECONDS_MAX).into()),
            attempts: config.attempts.clamp(1, ATTEMPTS_MAX),
        }
    }

    /// The SRV records of a name, by priority and weight; never empty. A name without a dot at its end is also looked
    /// up in the search domains.
    pub async fn services(&self, name: &str) -> Result<Vec<Service>, LookupError> {
        let deadline = Instant::now() + LOOKUP_TIME_MAX;
        let mut last = LookupError { name: String::new(), server: String::new(), reason: QueryError::NoSuchHost };
        for candidate in self.candidates(name) {
            match self.query_all(&candidate, TYPE::SRV, services, deadline).await {
                Ok(services) => return Ok(services),
                Err(error) => last = error,
            }
        }
        Err(LookupError { name: name.to_owned(), ..last })
    }

    /// The names in the PTR records of an address, without a dot at their end; never empty.
    pub async fn names(&self, address: IpAddr) -> Result<Vec<String>, LookupError> {
        self.query_all(&pointer_name(address), TYPE::PTR, pointers, Instant::now() + LOOKUP_TIME_MAX).await
    }

    /// The complete names to try, in order.
    fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(complete) = name.strip_suffix('.') {
            return vec![complete.to_owned()];
        }
        let mut names: Vec<String> = self.search.iter().map(|domain| format!("{name}.{domain}")).collect();
        let has_dots = name.matches('.').count() >= usize::try_from(self.dots_min).unwrap_or(usize::MAX);
        names.insert(if has_dots { 0 } else { names.len() }, name.to_owned());
        names
    }

    /// Asks one name server after the other, until one knows whether the name has records.
    async fn query_all<R>(
        &self,
        name: &str,
        kind: TYPE,
        read: ReadRecords<R>,
        deadline: Instant,
    ) -> Result<Vec<R>, LookupError> {
        let failed = |server: String, reason| LookupError { name: name.to_owned(), server, reason };
        let mut last = failed(String::new(), QueryError::NoServers);
        let query = Query::new(name, kind).map_err(|reason| failed(String::new(), reason))?;
        for _ in 0..self.attempts {
            for server in &self.servers {
                let until = deadline.min(Instant::now() + self.timeout);
                let answered = timeout_at(until, query.ask(*server)).await;
                let answered = answered.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout")));
                match answered
                    .map_err(|error| QueryError::Unanswered(system_text(&error)))
                    .and_then(|bytes| query.read(&bytes, read))
                {
                    Ok(Some(records)) => return Ok(records),
                    Ok(None) => return Err(failed(server.to_string(), QueryError::NoSuchHost)),
                    Err(reason) => last = failed(server.to_string(), reason),
                }
            }
        }
        Err(last)
    }
}

/// Takes the records of one type from an answer.
type ReadRecords<R> = fn(&Packet<'_>) -> Result<Vec<R>, QueryError>;

/// A query for one type of records of one name.
struct Query {
    id: u16,
    name: Name<'static>,
    bytes: Vec<u8>,
}

impl Query {
    fn new(name: &str, kind: TYPE) -> Result<Self, QueryError> {
        let name = Name::new(name).map_err(|_| QueryError::NoSuchHost)?.into_owned();
        // Together with the system's random port, this keeps others from answering in place of the name server. The
        // standard library seeds this hash from the system's random numbers.
        let id = (RandomState::new().build_hasher().finish() & u64::from(u16::MAX)) as u16;
        let mut packet = Packet::new_query(id);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        packet.questions.push(Question::new(name.clone(), QTYPE::TYPE(kind), QCLASS::CLASS(CLASS::IN), false));
        *packet.opt_mut() = Some(OPT { opt_codes: Vec::new(), udp_packet_size: UDP_BYTES_MAX, version: 0, flags: 0 });
        let bytes = packet.build_bytes_vec().map_err(|error| QueryError::Unanswered(error.to_string()))?;
        Ok(Self { id, name, bytes })
    }

    /// Sends the query to a name server and returns its answer. Never ends if there is none.
    async fn ask(&self, server: SocketAddr) -> io::Result<Vec<u8>> {
        let any = if server.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
        let socket = UdpSocket::bind((any, 0)).await?;
        // A connected socket receives nothing from other addresses.
        socket.connect(server).await?;
        socket.send(&self.bytes).await?;
        let mut answer = vec![0; usize::from(UDP_BYTES_MAX)];
        loop {
            let count = socket.recv(&mut answer).await?;
            if !self.is_answered_by(&answer[..count]) {
                continue;
            }
            answer.truncate(count);
            let is_truncated = is_truncated(&answer);
            return if is_truncated { self.ask_by_tcp(server).await } else { Ok(answer) };
        }
    }

    async fn ask_by_tcp(&self, server: SocketAddr) -> io::Result<Vec<u8>> {
        let mut stream = TcpStream::connect(server).await?;
        let length = u16::try_from(self.bytes.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes()[..], &self.bytes].concat()).await?;
        // Two bytes for the length limit the answer to 64 KiB.
        let mut answer = vec![0; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut answer).await?;
        if !self.is_answered_by(&answer) {
            return Err(io::Error::other("invalid DNS response"));
        }
        Ok(answer)
    }

    /// Whether the bytes answer this query and no other one. Only the header and the question are checked: the rest may
    /// be truncated.
    fn is_answered_by(&self, bytes: &[u8]) -> bool {
        const HEADER_BYTES: usize = 12;
        const ANSWER_BIT: u8 = 0x80;
        let question = &self.bytes[HEADER_BYTES..HEADER_BYTES + self.question_length()];
        bytes.starts_with(&self.id.to_be_bytes())
            && bytes.get(2).is_some_and(|flags| flags & ANSWER_BIT != 0)
            && bytes
                .get(HEADER_BYTES..HEADER_BYTES + question.len())
                .is_some_and(|asked| asked.eq_ignore_ascii_case(question))
    }

    /// Length of the question: each label after its length, an empty one, type and class.
    fn question_length(&self) -> usize {
        self.name.as_bytes().map(|label| 1 + label.len()).sum::<usize>() + 1 + 4
    }

    /// The records of an answer; `None` if there are none.
    fn read<R>(&self, bytes: &[u8], read: ReadRecords<R>) -> Result<Option<Vec<R>>, QueryError> {
        let answer = Packet::parse(bytes).map_err(|_| QueryError::Malformed)?;
        match answer.rcode() {
            RCODE::NoError => read(&answer).map(|records| (!records.is_empty()).then_some(records)),
            RCODE::NameError => Ok(None),
            _ => Err(QueryError::ServerFailed),
        }
    }
}

/// The system's error text without its number, as Go shows it.
fn system_text(error: &io::Error) -> String {
    error.to_string().split(" (os error").next().unwrap_or_default().to_lowercase()
}

fn is_truncated(answer: &[u8]) -> bool {
    const TRUNCATED_BIT: u8 = 0x02;
    answer.get(2).is_some_and(|flags| flags & TRUNCATED_BIT != 0)
}

#[cfg(test)]
mod tests;
