//! Serves a request of `kvorumutl recover`. Only a start carries an order out: the files are then verified, and do not
//! change while they are copied. The census is taken again after the copy, which may take minutes.

use kvorum_base::clock::MemberTime;
use kvorum_cluster::lost_majority::{Census, Veto};
use kvorum_cluster::survey::Standing;

use super::Start;
use crate::actions::{Action, Questions};
use crate::changes::Change;
use crate::reading::Contents;
use crate::recover_request::{RecoverOrder, RecoverRequest};

impl Start {
    pub(super) fn consider_recovering(&mut self, now: MemberTime, request: RecoverRequest) -> Action {
        let reply = |census| Action::Change(Change::Reply(request, census));
        let (data, own) = match self.contents.clone() {
            Contents::Sound(data) => {
                let own = Standing { member_id: data.member_id, last: data.last, ..Standing::default() };
                (data, own)
            }
            Contents::OlderCopy(copy) => (copy.data, copy.standing),
            _ => return reply(Veto::NoData.into()),
        };

        match request.order {
            // A crash has interrupted the recovery after it had changed the log.
            Some(order) if order.last != data.last && data.is_only_voter() => return self.obey(now, request),
            _ if request.is_abandoned => return reply(Census::default()),
            Some(order) if order.last != data.last => return reply(Veto::LogHasChanged.into()),
            Some(RecoverOrder { copy_unix_seconds: Some(unix_seconds), .. })
                if self.attempt.copied_for != Some(request) =>
            {
                self.attempt.copied_for = Some(request);
                return Action::Change(Change::KeepCopy { unix_seconds, request });
            }
            _ => {}
        }

        self.peers.add_stored(&data);
        let urls = &self.peers.urls;
        let questions = Questions { lists: urls.clone(), survey: urls.clone(), ..Questions::default() };
        let Some(heard) = self.answers_to(&questions) else { return Action::Ask(questions) };
        let census = Census::take(&own, &data.to_list(), &heard.survey, &heard.lists);
        if request.order.is_some() && census.veto.is_none() { self.obey(now, request) } else { reply(census) }
    }

    fn obey(&mut self, now: MemberTime, request: RecoverRequest) -> Action {
        self.obeyed = Some(request);
        self.force(now)
    }
}
