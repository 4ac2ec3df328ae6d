//! Carries out a member's steps in a change of the authority, which [`kvorum_authority::change`] decides.

use futures_util::future::join_all;
use kvorum_authority::change::{self, Step};
use kvorum_authority::keyring::Keyring;
use kvorum_authority::records::Record;
use kvorum_base::urls::Url;
use kvorum_net::lookup;
use kvorum_net::tls::OutgoingTls;
use kvorum_net::tls::enrollment::connect_as_member;

use super::keeper::Keeper;
use super::member::Member;
use super::messages::{self, Request, Response};

/// Takes the member's next step, if there is one. Returns whether nothing is left to do until the records change.
pub async fn take_part(keeper: &Keeper, member: &Member) -> anyhow::Result<bool> {
    let core = &member.core;
    let is_leader = || core.leader() == Some(core.config.member_id);
    if change::is_pending(&keeper.keyring(), &member.records()) {
        core.linearize().await?;
        let asked = core.reader.members();
        let tls = OutgoingTls::new(keeper.peer_tls.clone())?;
        let others = asked.members.values().filter(|other| other.id != core.config.member_id);
        let answers = join_all(others.map(|other| ask(member, &tls, &other.peer_urls))).await;

        // A member that is added now may have got the old keyring. One that is removed may have shown a successor that
        // the others have not seen. So the list must be unchanged, and nobody may see this member's keyring between
        // that check and the step.
        let _turn = keeper.turn.lock().await;
        core.linearize().await?;
        if !core.reader.members().members.keys().eq(asked.members.keys()) {
            return Ok(false);
        }
        let (own, records) = (keeper.keyring(), member.records());
        match change::next_step(&own, &answers, &records, is_leader()) {
            Step::Wait => {}
            Step::Begin => keeper.keep(own.successor()?, &records)?,
            Step::Keep(keyring) => keeper.keep(keyring, &records)?,
            Step::Record => member.add(&Record::Authority(own.fingerprint())).await?,
        }
        log_change(&own, &keeper.keyring());
    }

    let (own, records) = (keeper.keyring(), member.records());
    if change::is_pending(&own, &records) {
        return Ok(false);
    }
    if is_leader() {
        member.remove_outdated(&own).await?;
    }
    Ok(member.records().settled_authority().is_some())
}

/// The keyring of the member at these peer URLs; `None` if it shows none in time.
async fn ask(member: &Member, tls: &OutgoingTls, urls: &[String]) -> Option<Keyring> {
    let request = Request::Keyring { member_id: member.core.config.member_id.0 };
    for url in urls.iter().filter_map(|url| Url::parse(url).ok()) {
        let exchange = async {
            let socket = lookup::connect(url.host(), url.port().unwrap_or_default()).await?;
            messages::exchange(connect_as_member(tls, socket).await?, &request).await
        };
        if let Ok(Ok(Ok(Response::Keyring(keyring)))) =
            tokio::time::timeout(member.dialer.answer_time_max(), exchange).await
        {
            return Some(keyring);
        }
    }
    None
}

fn log_change(before: &Keyring, after: &Keyring) {
    let authority = after.fingerprint().to_string();
    match after.is_complete() {
        _ if before == after => {}
        false => tracing::info!(authority, "this member has a new authority, and still trusts the previous one"),
        true => tracing::info!(authority, "this member no longer trusts the previous authority"),
    }
}
