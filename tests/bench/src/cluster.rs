//! A cluster of three members on this machine. Their folders are below the same parent, so on the same disk. Any member
//! may become leader.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_api::etcdserverpb::{StatusRequest, StatusResponse};
use kvorum_testkit::process::{self, agreed_leader};
use prost::Message;
use tokio_rustls::TlsConnector;

use crate::extras::archive_flag;
use crate::requests::{self, PUT, STATUS, VALUE_BYTES};
use crate::server::{Processes, Server};
use crate::tls::Authority;
use crate::trial::{self, Trial};
use crate::wire;

const MEMBERS: usize = 3;

/// How long a cluster may take to elect a leader whom all members follow.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(30);

/// Interval between checks for a leader.
const ELECTION_CHECK: Duration = Duration::from_millis(20);

/// Time for all members to begin a commit and to finish it.
const COMMITTING_TIME: Duration = Duration::from_millis(500);

/// A running cluster.
pub struct Cluster {
    processes: process::Cluster<Server>,
    /// Connects to the members if they use TLS.
    pub tls: Option<TlsConnector>,
}

impl Deref for Cluster {
    type Target = process::Cluster<Server>;

    fn deref(&self) -> &Self::Target {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.processes
    }
}

impl Processes for Cluster {
    fn pids(&self) -> Vec<u32> {
        self.members.iter().flat_map(Processes::pids).collect()
    }

    fn first_address(&self) -> SocketAddr {
        self.members[0].address()
    }
}

impl Cluster {
    /// Starts three members on empty folders and waits until they all serve requests and follow one leader.
    pub fn start(trial: &Trial) -> Result<Cluster, String> {
        Cluster::start_with(trial, None)
    }

    /// As [`Self::start`], with TLS for clients and between members, and certificates required everywhere. The members
    /// keep all segments of their logs.
    pub fn start_secured(trial: &Trial) -> Result<Cluster, String> {
        Cluster::start_with(trial, Some(&Authority::new()))
    }

    fn start_with(trial: &Trial, authority: Option<&Authority>) -> Result<Cluster, String> {
        let mut members: Vec<Server> = Vec::new();
        for number in 0..MEMBERS {
            let mut server = Server::prepare_with(&trial.program, &trial.folder, |folder| {
                // No log segment is purged, so that the written bytes can be counted.
                let secured =
                    authority.map(|authority| [authority.member_flags(folder), vec!["--max-wals=0".to_owned()]]);
                // All members share the archive of the first.
                let first = members.first().filter(|_| trial.program.extras.archive);
                let archive = first.map(|first| archive_flag(first.member.folder()));
                secured.into_iter().flatten().flatten().chain(archive).collect()
            })?;
            server.member.name = format!("member{number}");
            members.push(server);
        }

        let mut processes = process::Cluster::of(members);
        let round_trip = trial.program.profile.round_trip;
        if !round_trip.is_zero() {
            processes.add_network(round_trip)?;
        }
        processes.start_together()?;
        let cluster = Cluster { processes, tls: authority.map(Authority::connector).transpose()? };
        cluster.settle()?;
        trial.wait_for_others();
        Ok(cluster)
    }

    /// Waits until all members follow one leader and have executed a put; returns the leader's position in `members`.
    pub fn settle(&self) -> Result<usize, String> {
        let leader = self.leader()?;
        for member in &self.members {
            let put = requests::put_body(requests::key("settle/", 0), requests::value(VALUE_BYTES, 0));
            self.call(member, PUT, put)?;
        }
        Ok(leader)
    }

    /// The position in `members` of the leader that all members follow.
    pub fn leader(&self) -> Result<usize, String> {
        let deadline = Instant::now() + ELECTION_TIME_MAX;
        loop {
            if let Ok(leader) = agreed_leader(&self.statuses()?) {
                return Ok(leader);
            }
            if Instant::now() > deadline {
                return Err(format!("no leader after {} s", ELECTION_TIME_MAX.as_secs()));
            }
            std::thread::sleep(ELECTION_CHECK);
        }
    }

    /// The addresses of all members except the leader.
    pub fn followers(&self, leader: usize) -> Vec<SocketAddr> {
        let others = self.members.iter().enumerate().filter(|(place, _)| *place != leader);
        others.map(|(_, member)| member.address()).collect()
    }

    /// Makes every member write what it has deferred, and nothing else: Kvorum commits its backend within 100 ms after
    /// a `Status` call, and etcd every 100 ms.
    pub fn commit_backends(&self) -> Result<(), String> {
        self.statuses().map(|_| std::thread::sleep(COMMITTING_TIME))
    }

    /// Stops all members cleanly, which makes them write what they have deferred. The leader is last, to avoid
    /// elections.
    pub fn stop(&mut self) -> Result<(), String> {
        let leader = self.leader()?;
        (1..=MEMBERS).try_for_each(|offset| self.members[(leader + offset) % MEMBERS].stop())
    }

    /// The store's revision.
    pub fn revision(&self) -> Result<i64, String> {
        let revisions = self.statuses()?.into_iter().filter_map(|status| Some(status.header?.revision));
        revisions.max().ok_or_else(|| "statuses without header".to_owned())
    }

    fn statuses(&self) -> Result<Vec<StatusResponse>, String> {
        let status = |member| {
            let reply = self.call(member, STATUS, wire::frame(&StatusRequest::default()))?;
            StatusResponse::decode(reply).map_err(|error| format!("StatusResponse: {error}"))
        };
        self.members.iter().map(status).collect()
    }

    fn call(&self, member: &Server, path: &'static str, body: Bytes) -> Result<Bytes, String> {
        trial::call_over(member.address(), self.tls.as_ref(), path, body, None)
    }
}
