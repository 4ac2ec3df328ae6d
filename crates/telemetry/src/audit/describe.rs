//! What the audit file says about a log entry: who requested it, and what it changed. Values, passwords and tokens are
//! left out.

use bytes::Bytes;
use kvorum_api::authpb::permission;
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{AlarmType, DeleteRangeRequest, InternalRaftRequest, RequestHeader, TxnRequest};
use kvorum_api::fields::bytes_fields;
use kvorum_api::{LogEntry, raftpb};
use kvorum_node::consensus::decode_conf_change;
use kvorum_store::{EventBatch, EventKind, MemberChange, RequestKind, decode_request};
use prost::Message;

use super::line::Object;
use crate::limits::AUDITED_CHANGES_MAX;

/// The number of the field `header` in `InternalRaftRequest`.
const HEADER_FIELD: u64 = 100;

/// The part of a log entry that its line needs besides the changes of keys.
pub enum Content {
    /// The first entry of a term.
    Election,
    MemberChange {
        request_id: u64,
        change: Option<MemberChange>,
    },
    Request {
        kind: RequestKind,
        header: RequestHeader,
        /// `None` if the changes of keys say it all.
        request: Option<Box<InternalRaftRequest>>,
    },
}

impl Content {
    /// `kind` is that of the applied request. Transactions that nest very deeply have none, and are not decoded here.
    pub fn of(entry: &LogEntry, kind: Option<RequestKind>, changes: usize) -> Self {
        if entry.kind != raftpb::EntryType::EntryNormal {
            let change = decode_conf_change(&entry.data).ok();
            let request_id = change.as_ref().and_then(|change| change.id).unwrap_or(0);
            let change = change.and_then(|change| MemberChange::from_conf_change(&change).ok());
            return Self::MemberChange { request_id, change };
        }
        if entry.data.is_empty() {
            return Self::Election;
        }
        let kind = kind.unwrap_or(RequestKind::Txn);
        let is_described = match kind {
            RequestKind::Txn => changes <= AUDITED_CHANGES_MAX,
            RequestKind::Put => changes > 0,
            _ => false,
        };
        let request = if is_described { None } else { decode_request(&entry.data).ok().map(Box::new) };
        Self::Request { kind, header: header(&entry.data).unwrap_or_default(), request }
    }

    pub fn request_id(&self) -> u64 {
        match self {
            Self::Election => 0,
            Self::MemberChange { request_id, .. } => *request_id,
            Self::Request { header, .. } => header.id,
        }
    }

    pub fn user(&self) -> &str {
        match self {
            Self::Request { header, .. } => &header.username,
            _ => "",
        }
    }

    pub fn method(&self) -> &'static str {
        match self {
            Self::Election => "Election",
            Self::MemberChange { change, .. } => match change {
                Some(MemberChange::Add { .. }) => "MemberAdd",
                Some(MemberChange::Promote { .. }) => "MemberPromote",
                Some(MemberChange::Remove { .. }) => "MemberRemove",
                Some(MemberChange::Update { .. }) => "MemberUpdate",
                None => "MemberChange",
            },
            Self::Request { request: Some(request), .. } if is_logout(request) => "LogOut",
            Self::Request { kind, .. } => kind.name(),
        }
    }

    /// Writes what was requested.
    pub fn write(&self, line: &mut Object<'_>) {
        match self {
            Self::MemberChange { change: Some(change), .. } => write_member_change(change, line),
            Self::Request { request: Some(request), .. } if !is_logout(request) => write_request(request, line),
            _ => {}
        }
    }
}

/// In the log, a logout has the form of a login without a name.
fn is_logout(request: &InternalRaftRequest) -> bool {
    request.authenticate.as_ref().is_some_and(|login| !login.ended_token.is_empty())
}

/// Reads the header of an encoded request, and skips all else.
fn header(data: &Bytes) -> Option<RequestHeader> {
    RequestHeader::decode(bytes_fields(data, HEADER_FIELD).next()?).ok()
}

/// Lists the keys that an entry put or deleted, in order. A long list leaves out deleted keys, whose ranges or lease
/// the line names. It has all puts, so that nobody can hide one behind other changes.
pub fn write_changes(changes: &EventBatch, line: &mut Object<'_>) {
    let events = &changes.events;
    let (first, further) = events.split_at(events.len().min(AUDITED_CHANGES_MAX));
    let further = further.iter().filter(|event| event.kind == EventKind::Put);
    line.list("changes", first.iter().chain(further), |event, change| {
        change.bytes("key", event.key());
        match event.kind {
            EventKind::Delete => change.flag("deleted", true),
            EventKind::Put if event.lease() != 0 => change.id("lease", event.lease().cast_unsigned()),
            EventKind::Put => {}
        }
    });
    let total = events.len() + changes.omitted.as_ref().map_or(0, |omitted| omitted.count);
    if total > AUDITED_CHANGES_MAX {
        line.number("changes_total", total);
    }
}

fn write_member_change(change: &MemberChange, line: &mut Object<'_>) {
    line.id("member_id", change.id().0);
    match change {
        MemberChange::Add { peer_urls, learner, .. } => {
            line.bytes("peer_urls", peer_urls.join(",").as_bytes());
            line.flag("learner", *learner);
        }
        MemberChange::Update { peer_urls, .. } => line.bytes("peer_urls", peer_urls.join(",").as_bytes()),
        MemberChange::Promote { .. } | MemberChange::Remove { .. } => {}
    }
}

fn write_range(key: &[u8], range_end: &[u8], line: &mut Object<'_>) {
    line.bytes("key", key);
    if !range_end.is_empty() {
        line.bytes("range_end", range_end);
    }
}

/// The deletes in all branches of a transaction.
fn deletes(txn: &TxnRequest) -> Vec<&DeleteRangeRequest> {
    let mut deletes = Vec::new();
    let mut unread = vec![txn];
    while let Some(txn) = unread.pop() {
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestDeleteRange(delete)) => deletes.push(delete),
                Some(Request::RequestTxn(nested)) => unread.push(nested),
                _ => {}
            }
        }
    }
    deletes
}

fn write_request(request: &InternalRaftRequest, line: &mut Object<'_>) {
    if let Some(range) = &request.range {
        write_range(&range.key, &range.range_end, line);
    }
    if let Some(put) = &request.put {
        write_range(&put.key, &[], line);
    }
    if let Some(delete) = &request.delete_range {
        write_range(&delete.key, &delete.range_end, line);
    }
    if let Some(txn) = &request.txn {
        line.list("delete_ranges", deletes(txn).into_iter(), |delete, range| {
            write_range(&delete.key, &delete.range_end, range);
        });
    }
    if let Some(compaction) = &request.compaction {
        line.number("compact_revision", compaction.revision);
    }
    if let Some(grant) = &request.lease_grant {
        line.id("lease", grant.id.cast_unsigned());
        line.number("ttl", grant.ttl);
    }
    if let Some(revoke) = &request.lease_revoke {
        line.id("lease", revoke.id.cast_unsigned());
    }
    if let Some(checkpoint) = &request.lease_checkpoint {
        line.number("leases", checkpoint.checkpoints.len());
    }
    if let Some(alarm) = &request.alarm {
        line.text("action", AlarmAction::try_from(alarm.action).map_or("", |action| action.as_str_name()));
        line.text("alarm", AlarmType::try_from(alarm.alarm).map_or("", |alarm| alarm.as_str_name()));
        line.id("member_id", alarm.member_id);
    }
    if let Some(version) = &request.cluster_version_set {
        line.bytes("version", version.ver.as_bytes());
    }
    if let Some(downgrade) = &request.downgrade_info_set {
        line.flag("enabled", downgrade.enabled);
        line.bytes("version", downgrade.ver.as_bytes());
    }
    if let Some(published) = &request.cluster_member_attr_set {
        line.id("member_id", published.member_id);
        if let Some(attributes) = &published.member_attributes {
            line.bytes("name", attributes.name.as_bytes());
            line.bytes("client_urls", attributes.client_urls.join(",").as_bytes());
        }
    }
    write_auth_request(request, line);
}

/// `name` is the user that is logged in or changed, `role` the role.
fn write_auth_request(request: &InternalRaftRequest, line: &mut Object<'_>) {
    let name = None
        .or(request.authenticate.as_ref().map(|login| &login.name))
        .or(request.auth_user_add.as_ref().map(|add| &add.name))
        .or(request.auth_user_delete.as_ref().map(|delete| &delete.name))
        .or(request.auth_user_get.as_ref().map(|get| &get.name))
        .or(request.auth_user_change_password.as_ref().map(|change| &change.name))
        .or(request.auth_user_grant_role.as_ref().map(|grant| &grant.user))
        .or(request.auth_user_revoke_role.as_ref().map(|revoke| &revoke.name));
    let role = None
        .or(request.auth_user_grant_role.as_ref().map(|grant| &grant.role))
        .or(request.auth_user_revoke_role.as_ref().map(|revoke| &revoke.role))
        .or(request.auth_role_add.as_ref().map(|add| &add.name))
        .or(request.auth_role_delete.as_ref().map(|delete| &delete.role))
        .or(request.auth_role_get.as_ref().map(|get| &get.role))
        .or(request.auth_role_grant_permission.as_ref().map(|grant| &grant.name))
        .or(request.auth_role_revoke_permission.as_ref().map(|revoke| &revoke.role));
    for (field, text) in [("name", name), ("role", role)] {
        if let Some(text) = text {
            line.bytes(field, text.as_bytes());
        }
    }
    if let Some(permission) = request.auth_role_grant_permission.as_ref().and_then(|grant| grant.perm.as_ref()) {
        let kind = permission::Type::try_from(permission.perm_type);
        line.text("permission", kind.map_or("", |kind| kind.as_str_name()));
        write_range(&permission.key, &permission.range_end, line);
    }
    if let Some(revoke) = &request.auth_role_revoke_permission {
        write_range(&revoke.key, &revoke.range_end, line);
    }
}
