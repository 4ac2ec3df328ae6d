//! Raft's configuration, its voters and learners: how changes affect it, and the JSON in which etcd stores it.

use kvorum_api::raftpb::{ConfChange, ConfChangeType, ConfState};
use kvorum_store::Membership;
use serde::Deserialize;

#[derive(Debug, thiserror::Error)]
#[error("confState: {0}")]
pub struct UnreadableConfState(serde_json::Error);

/// The configuration after a change. Lists are sorted.
pub fn after(state: &ConfState, change: &ConfChange) -> ConfState {
    let id = change.node_id.unwrap_or(0);
    let mut next = state.clone();
    if change.r#type() == ConfChangeType::ConfChangeUpdateNode || id == 0 {
        return next;
    }
    next.voters.retain(|voter| *voter != id);
    next.learners.retain(|learner| *learner != id);
    match change.r#type() {
        ConfChangeType::ConfChangeAddNode => next.voters.push(id),
        ConfChangeType::ConfChangeAddLearnerNode => next.learners.push(id),
        ConfChangeType::ConfChangeRemoveNode | ConfChangeType::ConfChangeUpdateNode => {}
    }
    next.voters.sort_unstable();
    next.learners.sort_unstable();
    next
}

/// `meta/confState` as etcd stores it: empty lists are omitted, `auto_leave` is always present.
pub fn to_json(state: &ConfState) -> Vec<u8> {
    let mut json = String::from("{");
    for (name, ids) in [
        ("voters", &state.voters),
        ("learners", &state.learners),
        ("voters_outgoing", &state.voters_outgoing),
        ("learners_next", &state.learners_next),
    ] {
        if !ids.is_empty() {
            let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
            json.push_str(&format!("\"{name}\":[{}],", ids.join(",")));
        }
    }
    json.push_str(&format!("\"auto_leave\":{}}}", state.auto_leave.unwrap_or(false)));
    json.into_bytes()
}

/// The configuration of a database, from its `meta/confState` (`json`) and its stored members. As in etcd, the stored
/// members take precedence: `etcdutl snapshot restore` replaces them, but keeps the old cluster's `confState`.
pub fn of_database(json: &[u8], membership: &Membership) -> Result<ConfState, UnreadableConfState> {
    let stored = from_json(json)?;
    if membership.members.is_empty() {
        return Ok(stored);
    }
    let ids = |are_learners: bool| {
        let members = membership.members.iter().filter(|(_, member)| member.is_learner == are_learners);
        members.map(|(id, _)| id.0).collect()
    };
    Ok(ConfState { voters: ids(false), learners: ids(true), ..stored })
}

/// Reads `meta/confState`, which may be outdated: see [`of_database`].
pub fn from_json(json: &[u8]) -> Result<ConfState, UnreadableConfState> {
    #[derive(Deserialize, Default)]
    #[serde(default)]
    struct Stored {
        voters: Vec<u64>,
        learners: Vec<u64>,
        voters_outgoing: Vec<u64>,
        learners_next: Vec<u64>,
        auto_leave: Option<bool>,
    }
    let stored: Stored = serde_json::from_slice(json).map_err(UnreadableConfState)?;
    Ok(ConfState {
        voters: stored.voters,
        learners: stored.learners,
        voters_outgoing: stored.voters_outgoing,
        learners_next: stored.learners_next,
        auto_leave: Some(stored.auto_leave.unwrap_or(false)),
    })
}

#[cfg(test)]
mod tests {
    use kvorum_api::MemberId;

    use super::*;

    #[test]
    fn conf_state_is_etcds_json_and_comes_back() {
        let state = ConfState { voters: vec![1, 2], auto_leave: Some(false), ..ConfState::default() };
        let json = to_json(&state);
        assert_eq!(json, br#"{"voters":[1,2],"auto_leave":false}"#);
        assert_eq!(from_json(&json).expect("our own JSON"), state);
    }

    #[test]
    fn the_members_of_a_database_override_its_stale_key() {
        let member = |id, is_learner| (id, kvorum_store::Member { id, is_learner, ..Default::default() });
        let members = [member(MemberId(3), false), member(MemberId(1), false), member(MemberId(2), true)].into();
        let state = of_database(br#"{"voters":[1]}"#, &Membership { members, ..Membership::default() }).expect("JSON");
        assert_eq!((state.voters, state.learners), (vec![1, 3], vec![2]));
    }

    #[test]
    fn changes_move_members_between_the_lists() {
        let change = |kind: ConfChangeType, id| ConfChange {
            r#type: Some(kind.into()),
            node_id: Some(id),
            ..ConfChange::default()
        };
        let lists = |state: &ConfState| (state.voters.clone(), state.learners.clone());
        let first = ConfState { voters: vec![3, 7], auto_leave: Some(false), ..ConfState::default() };
        let joined = after(&first, &change(ConfChangeType::ConfChangeAddLearnerNode, 5));
        assert_eq!(lists(&joined), (vec![3, 7], vec![5]));
        let promoted = after(&joined, &change(ConfChangeType::ConfChangeAddNode, 5));
        assert_eq!(lists(&promoted), (vec![3, 5, 7], vec![]));
        assert_eq!(after(&promoted, &change(ConfChangeType::ConfChangeUpdateNode, 3)), promoted);
        assert_eq!(after(&promoted, &change(ConfChangeType::ConfChangeRemoveNode, 5)), first);
    }
}
