//! Where a member with lost data looks for its cluster. Its flags and files may be older than the cluster, so it also
//! follows the members that connect to its peer port, and the lists that it gets.

use std::collections::BTreeSet;

use kvorum_cluster::verdict::{Data, Flags};
use kvorum_store::Member;

use crate::actions::{Heard, OwnAddress, Questions};

/// The most peer URLs that are asked in one round. The limit is needed because everybody who connects to the peer port
/// can announce more URLs.
const URLS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct KnownPeers {
    pub urls: BTreeSet<String>,
    pub own_addresses: BTreeSet<OwnAddress>,
}

impl KnownPeers {
    /// A survey of all known members, and a test of the addresses at which they expect this one.
    pub fn questions(&self) -> Questions {
        Questions { survey: self.urls.clone(), own_addresses: self.own_addresses.clone(), ..Questions::default() }
    }

    pub fn add<'u>(&mut self, urls: impl IntoIterator<Item = &'u String>) {
        add_urls(&mut self.urls, urls.into_iter().map(String::as_str));
    }

    /// Adds the other members in the stored list.
    pub fn add_stored(&mut self, data: &Data) {
        let others = data.members.values().filter(|member| member.id != data.member_id);
        self.add(others.flat_map(|member| &member.peer_urls));
    }

    pub fn learn_from(&mut self, heard: &Heard, flags: &Flags) {
        add_urls(&mut self.urls, heard.port.strangers.iter().flat_map(|caller| caller.peer_urls.split(',')));
        self.add(heard.survey.listed_urls());

        for cluster in heard.survey.0.values().map(|witness| &witness.cluster) {
            let is_untested = |member: &&Member| {
                flags.has_url_of(member) && !heard.reached_as.contains(&(cluster.cluster_id, member.id))
            };
            let own = cluster.members.iter().filter(is_untested);
            add_bounded(&mut self.own_addresses, own.flat_map(|own| addresses_of(cluster.cluster_id, own)));
        }
    }
}

pub(super) fn add_urls<'u>(known: &mut BTreeSet<String>, urls: impl Iterator<Item = &'u str>) {
    add_bounded(known, urls.filter(|url| !url.is_empty()).map(str::to_owned));
}

fn add_bounded<T: Ord>(known: &mut BTreeSet<T>, items: impl Iterator<Item = T>) {
    for item in items {
        if known.len() < URLS_MAX {
            known.insert(item);
        }
    }
}

/// The addresses that the stored member list has for this member.
pub(super) fn own_addresses_in(data: &Data) -> impl Iterator<Item = OwnAddress> {
    data.own().into_iter().flat_map(|own| addresses_of(data.cluster_id, own))
}

fn addresses_of(cluster_id: u64, member: &Member) -> impl Iterator<Item = OwnAddress> {
    member.peer_urls.iter().map(move |url| OwnAddress { url: url.clone(), cluster_id, member_id: member.id })
}
