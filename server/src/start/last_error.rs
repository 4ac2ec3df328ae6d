//! Tells the other members the error with which this process exits, so that `kvorumctl why` can show it. Nothing else
//! depends on this message, so failures are ignored.

use std::time::Duration;

use futures_util::future::join_all;
use kvorum_api::kvorumpb::LastError;
use kvorum_base::urls::Url;
use kvorum_cluster::verdict::Divergence;
use kvorum_config::Config;
use kvorum_peer::questions;
use kvorum_telemetry::outlook::others::LAST_ERROR_CHARACTERS_MAX;

use crate::start::error::StartError;
use crate::start::{Running, blocking, ports};

/// The timeout of each of the two requests to a member: for its member list, and with the error.
const REQUEST_TIME_MAX: Duration = Duration::from_millis(500);

/// The peer URLs of the other members, from the member list of a running member.
pub fn others_of(running: &Running) -> Vec<Url> {
    let core = running.core();
    let members = core.reader.members();
    let others = members.members.values().filter(|member| member.id != core.config.member_id);
    others.flat_map(|member| &member.peer_urls).filter_map(|url| Url::parse(url).ok()).collect()
}

/// The peer URLs of the other members, from `--initial-cluster`, for a member that has failed to start.
pub fn configured_others(config: &Config) -> Vec<Url> {
    let members = config.initial_cluster().named_members().unwrap_or_default();
    members.into_iter().filter(|(name, _)| *name != config.name).flat_map(|(_, urls)| urls).collect()
}

/// Sends the error with which a member has stopped to the members at the peer URLs `others`.
pub fn tell_failed_run(config: &Config, mut others: Vec<Url>, error: &str, divergence: Option<&Divergence>) {
    let unlisted = divergence.into_iter().flat_map(|divergence| &divergence.unlisted_peer_urls);
    others.extend(unlisted.filter_map(|url| Url::parse(url).ok()));
    send(config, &others, error, LastError { has_other_history: divergence.is_some(), ..LastError::default() });
}

pub fn tell_failed_start(config: &Config, error: &StartError) {
    let kind = LastError { has_lost_data: error.is_repairable(), ..LastError::default() };
    send(config, &configured_others(config), &error.to_string(), kind);
}

/// A member that failed to start may not know its member id and cluster id, so it looks both up in each recipient's
/// member list.
fn send(config: &Config, others: &[Url], error: &str, kind: LastError) {
    let Some(dialer) = (!others.is_empty()).then(|| ports::dialer_without_files(config)).flatten() else { return };
    let own_urls: Vec<String> = config.listen.initial_advertise_peer_urls.iter().map(Url::to_string).collect();

    let tell_one = async |url: &Url| {
        let list = questions::members_of(&dialer, url, REQUEST_TIME_MAX).await.ok()?;
        let by_url = list.members.iter().find(|member| member.peer_urls.iter().any(|url| own_urls.contains(url)));
        // A newly added member has no name in the list yet, and may have been started with a wrong peer URL.
        let named = |name: &str| list.members.iter().find(|member| member.name == name);
        let own = by_url.or_else(|| named(&config.name)).or_else(|| named(""))?;

        let error = error.chars().take(LAST_ERROR_CHARACTERS_MAX).collect();
        let request = LastError { member_id: own.id.0, error, ..kind };
        questions::diagnostics::<()>(&dialer, url, list.cluster_id, ("LastError", &request), REQUEST_TIME_MAX)
            .await
            .ok()
    };

    // Failures are ignored: this member's own log has the error in any case.
    drop(blocking::wait_for(|| join_all(others.iter().map(&tell_one))));
}
