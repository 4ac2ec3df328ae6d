//! Tells the other members why this process ends, so that `kvorumctl why` can show the reason. Nothing else depends on it.

use std::time::Duration;

use futures_util::future::join_all;
use kvorum_api::kvorumpb::LastError;
use kvorum_base::urls::Url;
use kvorum_config::Config;
use kvorum_peer::questions;
use kvorum_telemetry::outlook::others::LAST_ERROR_CHARACTERS_MAX;

use crate::start::{Running, blocking, ports};

/// For each of the two requests to a member.
const REQUEST_TIME_MAX: Duration = Duration::from_millis(500);

/// The peer URLs of the other members, as a member that has started knows them.
pub fn others_of(running: &Running) -> Vec<Url> {
    let core = running.core();
    let members = core.reader.members();
    let others = members.members.values().filter(|member| member.id != core.config.member_id);
    others.flat_map(|member| &member.peer_urls).filter_map(|url| Url::parse(url).ok()).collect()
}

/// The same according to `--initial-cluster`.
pub fn configured_others(config: &Config) -> Vec<Url> {
    let members = config.initial_cluster().named_members().unwrap_or_default();
    members.into_iter().filter(|(name, _)| *name != config.name).flat_map(|(_, urls)| urls).collect()
}

/// The member may not know its ids, so it looks itself up in the list of each of the others.
pub fn tell(config: &Config, others: &[Url], error: &str) {
    let Some(dialer) = (!others.is_empty()).then(|| ports::dialer_without_files(config)).flatten() else { return };
    let own_urls: Vec<String> = config.listen.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
    let tell_one = async |url: &Url| {
        let list = questions::members_of(&dialer, url, REQUEST_TIME_MAX).await.ok()?;
        let by_url = list.members.iter().find(|member| member.peer_urls.iter().any(|url| own_urls.contains(url)));
        // One that was added has no name there yet, and may have been started with another URL.
        let named = |name: &str| list.members.iter().find(|member| member.name == name);
        let own = by_url.or_else(|| named(&config.name)).or_else(|| named(""))?;
        let error = error.chars().take(LAST_ERROR_CHARACTERS_MAX).collect();
        let request = LastError { member_id: own.id.0, error, age_milliseconds: 0 };
        questions::diagnostics::<()>(&dialer, url, list.cluster_id, ("LastError", &request), REQUEST_TIME_MAX)
            .await
            .ok()
    };
    // The log has the error in any case.
    drop(blocking::wait_for(|| join_all(others.iter().map(&tell_one))));
}
