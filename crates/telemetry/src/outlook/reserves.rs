//! When a reserve is low, and what to tell the operator. Depends only on the reserve, which may come from another
//! member.

use std::time::Duration;

use kvorum_api::kvorumpb::reserve::Kind;
use kvorum_api::kvorumpb::{PrefixShare, Reserve, Severity};
use kvorum_base::units;

use super::trend::{DAY, HOUR, MINUTE};
use crate::findings::words::{bytes, largest_clause};
use crate::findings::{Cause, Finding, Subject, catalog};

/// The name of the disk that holds only log files, without which a member keeps working.
pub const LOG_FILES: &str = "--log-outputs";

/// The name of the memory for keys, their revisions and leases.
pub const INDEX: &str = "for its keys";

/// The detail of the client connections or of the quota, if the memory allows less than their own limit does.
pub const LIMITED_BY_MEMORY: &str = "limited by its memory";

/// The advice for a quota that is [`LIMITED_BY_MEMORY`].
pub const TMPFS_ADVICE: &str = "The data directory is in a tmpfs, so the memory limit lowers the quota: allow more \
    memory, move the data to a disk, or delete keys and compact.";

/// The name of the quota.
pub const QUOTA: &str = "--quota-backend-bytes";

/// A reserve of which a fifth should be left.
pub fn reserve(kind: Kind, name: &str, used: u64, limit: u64) -> Reserve {
    let used = i64::try_from(used).unwrap_or(i64::MAX);
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    Reserve { kind: kind.into(), name: name.to_owned(), used, limit, margin: limit / 5, ..Reserve::default() }
}

pub fn left(reserve: &Reserve) -> i64 {
    reserve.limit.saturating_sub(reserve.used)
}

/// Whether it is used up gradually, as opposed to ending at a date, or being a comparison of two sizes.
pub fn is_consumed(reserve: &Reserve) -> bool {
    matches!(rule(reserve), Some(Rule { measure: Measure::Bytes | Measure::Count, .. }))
}

/// `None` if all is well.
pub fn severity(reserve: &Reserve) -> Option<Severity> {
    let rule = rule(reserve)?;
    let left = left(reserve);
    let severity = match rule.measure {
        Measure::Bytes | Measure::Count => {
            let ends_within = |seconds| reserve.has_end && reserve.seconds_left <= seconds;
            let is_low = left <= reserve.margin;
            if left <= reserve.margin / 4 || ends_within(if is_low { HOUR } else { 5 * MINUTE }) {
                Some(Severity::Critical)
            } else {
                (is_low || ends_within(3 * DAY)).then_some(Severity::Warning)
            }
        }
        Measure::Room => (left < 0).then_some(Severity::Notice),
        // Certificates that last days are usually renewed automatically, when a third of their time is left.
        Measure::Date { warning_seconds_min, notice_seconds } => {
            if reserve.used < 0 || left <= (reserve.limit / 10).min(DAY) {
                Some(Severity::Critical)
            } else if left <= (reserve.limit / 4).clamp(warning_seconds_min, 30 * DAY) {
                Some(Severity::Warning)
            } else {
                (left <= notice_seconds).then_some(Severity::Notice)
            }
        }
        Measure::Fault => Some(Severity::Critical),
        Measure::Lag => (left <= 0).then_some(Severity::Warning),
    };
    Some(severity?.min(rule.severity_max))
}

/// `member` is how the sentences call the subject. `prefixes` are those that use the reserve, if it is the quota.
pub fn finding(reserve: &Reserve, subject: Subject, member: &str, prefixes: &[PrefixShare]) -> Option<Finding> {
    let severity = severity(reserve)?;
    let rule = rule(reserve)?;
    let which = match rule.measure {
        Measure::Date { .. } => format!("{} {}", reserve.name, reserve.detail),
        _ => reserve.name.clone(),
    };
    let summary = format!("{}{}. {}", state(reserve, &rule, member), largest_clause(prefixes), rule.effect);
    let finding = Finding::new(severity, rule.cause, subject, summary).with_advice(advice(reserve, &rule));
    Some(finding.with_topic(format!("{} {which}", reserve.kind)))
}

fn time(seconds: i64) -> String {
    units::time(Duration::from_secs(seconds.unsigned_abs().max(1)))
}

fn state(reserve: &Reserve, rule: &Rule, member: &str) -> String {
    let Reserve { name, detail, .. } = reserve;
    let Reserve { used, limit, seconds_left, .. } = *reserve;
    let what = rule.what;
    let amount = |amount: i64| match rule.measure {
        Measure::Count => units::count(amount.max(0).unsigned_abs()),
        _ => bytes(amount),
    };
    match rule.measure {
        _ if rule.cause == Cause::DatabaseNearlyFull => {
            let percent = used.saturating_mul(100) / limit.max(1);
            format!("The database of {member} uses {percent} % of its quota ({} of {})", bytes(used), bytes(limit))
        }
        Measure::Bytes | Measure::Count => {
            let place = if detail.is_empty() { name.clone() } else { format!("{name}, {detail}") };
            let end = match (left(reserve) > 0, reserve.has_end) {
                (false, _) => String::new(),
                (true, true) => format!(", which lasts {} at the current rate", time(seconds_left)),
                (true, false) => ", and there is no steady growth that tells for how long".to_owned(),
            };
            format!(
                "{member} is running out of {what} ({place}): {} of {} are left{end}",
                amount(left(reserve)),
                amount(limit)
            )
        }
        Measure::Room => {
            format!("{what} of {member} needs {}, but its disk has {} {detail}", amount(used), amount(limit))
        }
        Measure::Date { .. } => {
            let end = match (used, seconds_left) {
                (..0, _) => format!("becomes valid only in {}", time(used)),
                (_, ..0) => format!("expired {} ago", time(seconds_left)),
                _ => format!("expires in {}", time(seconds_left)),
            };
            format!("{member} {what} the {detail} ({name}), which {end}")
        }
        Measure::Lag => format!("{member} {what} the changes of the last {}: {detail}", time(used)),
        Measure::Fault => format!("{member} cannot load {what} for {name}: {detail}"),
    }
}

fn advice(reserve: &Reserve, rule: &Rule) -> &'static str {
    match (reserve.kind(), rule.measure) {
        (_, Measure::Date { .. }) if reserve.used < 0 => catalog::entry(Cause::CertificateNotYetValid).remedy,
        (Kind::Certificate, _) if reserve.name.ends_with("trusted-ca-file") => {
            "Append the new authority to this file on all members and clients, then reissue the certificates. Remove \
             the old authority last: without it, all that it signed is refused at once. With --certs-dir, `kvorumutl \
             certs authority` does these steps, and after `kvorum init`, `kvorumctl authority change`."
        }
        (Kind::AutomaticCertificate, _) => {
            "Move cert.pem and key.pem out of that folder, and restart the member: it generates new ones."
        }
        (Kind::Memory, _) if reserve.name == INDEX => "Allow more memory, or delete keys and compact.",
        (Kind::Connections, _) if reserve.detail == LIMITED_BY_MEMORY => {
            "Allow more memory, or find the client that opens so many (`ss -tn`)."
        }
        (Kind::Quota, _) if reserve.detail == LIMITED_BY_MEMORY => TMPFS_ADVICE,
        (Kind::DiskForCopy, _) => {
            "Enlarge the disk to three times the size of the database, or delete keys and compact."
        }
        _ => catalog::entry(rule.cause).remedy,
    }
}

#[derive(Clone, Copy)]
enum Measure {
    Bytes,
    Count,
    /// Bytes that would be needed, against those that there are.
    Room,
    Date {
        warning_seconds_min: i64,
        notice_seconds: i64,
    },
    Fault,
    /// Seconds of delay, against those that are tolerated.
    Lag,
}

struct Rule {
    measure: Measure,
    severity_max: Severity,
    cause: Cause,
    what: &'static str,
    effect: &'static str,
}

/// `None` for a kind of a newer release.
#[rustfmt::skip]
fn rule(reserve: &Reserve) -> Option<Rule> {
    use Cause::*;
    use Measure::{Bytes, Count, Fault, Lag, Room};
    use Severity::{Critical, Notice, Warning};
    const OWN: Measure = Measure::Date { warning_seconds_min: 3 * HOUR, notice_seconds: 7 * DAY };
    const FOREIGN: Measure = Measure::Date { warning_seconds_min: 0, notice_seconds: DAY };
    let row = |measure, severity_max, cause, what, effect| Rule { measure, severity_max, cause, what, effect };
    let of_disk = |measure, cause, what| match &*reserve.name {
        LOG_FILES => row(measure, Warning, cause, what, "On a full disk, log lines are lost."),
        "--audit-log" => row(measure, Critical, cause, what,
            "On a full disk, audit lines are lost or writes are refused."),
        _ => row(measure, Critical, cause, what, "On a full disk, the member stops."),
    };
    let of_certificate = match (reserve.used, reserve.seconds_left) {
        (..0, _) => CertificateNotYetValid,
        (_, ..0) => CertificateExpired,
        _ => CertificateExpires,
    };
    Some(match reserve.kind() {
        Kind::Unknown => return None,
        Kind::DiskSpace => of_disk(Bytes, DiskNearlyFull, "disk space"),
        Kind::Inodes => of_disk(Count, InodesNearlyUsedUp, "inodes on its disk"),
        Kind::DiskForCopy => row(Room, Notice, DiskTooSmall, "A second copy of the database",
            "A defragmentation fails, and so may a database that the leader sends after an outage."),
        Kind::DiskForQuota => row(Room, Notice, DiskTooSmall, "The quota",
            "If the data grow, a full disk stops the member before the alarm NOSPACE protects it."),
        Kind::Quota => row(Bytes, Critical, if reserve.has_end { DatabaseFillsUp } else { DatabaseNearlyFull }, "quota",
            "At the quota, nothing can be written, only deleted."),
        Kind::DatabaseFile => row(Bytes, Critical, DatabaseFileLimit, "room for its database file",
            "When the file cannot grow, the member stops."),
        Kind::Memory if reserve.name == INDEX => row(Bytes, Critical, MemoryNearlyFull, "memory",
            "At the limit, nothing can be written, only deleted."),
        Kind::Memory => row(Bytes, Critical, MemoryNearlyFull, "memory",
            "Without memory, the system kills the member."),
        Kind::Buffers => row(Bytes, Warning, BuffersNearlyFull, "memory for unread replies and incomplete requests",
            "At the limit, large calls wait, and clients that hold much of it get \"too many requests\"."),
        Kind::Descriptors => row(Count, Critical, DescriptorsNearlyUsedUp, "file descriptors",
            "Without them, the member cannot open its next log file, and stops."),
        Kind::Threads => row(Count, Critical, ThreadsNearlyUsedUp, "threads",
            "Without new threads, reads, backups and defragmentations fail."),
        Kind::Connections => row(Count, Critical, TooManyConnections, "connections",
            "At the limit, no new connection is served."),
        Kind::Watchers => row(Count, Critical, TooManyWatchers, "watchers", "At the limit, new watches are canceled."),
        Kind::Tokens => row(Count, Critical, TooManyTokens, "places for tokens", "At the limit, logins are refused."),
        Kind::Certificate => row(OWN, Critical, of_certificate, "uses",
            "While it is not valid, new connections fail; open ones continue."),
        Kind::AutomaticCertificate => row(OWN, Warning, of_certificate, "generated",
            "While it is not valid, those that verify it cannot connect; members with --peer-auto-tls do not verify \
             it."),
        Kind::ClientCertificate => row(FOREIGN, Warning, ClientCertificateExpires, "has a client with",
            "After that, the client cannot connect again."),
        Kind::RevocationList => row(FOREIGN, Warning, RevocationListOutdated, "uses",
            "The member keeps using an outdated list, so it accepts certificates that were revoked later."),
        Kind::TlsFiles => row(Fault, Critical, TlsFilesUnusable, "its TLS files",
            "It uses the last good files, but a restart may fail."),
        Kind::LeaderArchive => row(Lag, Warning, ArchiveLags, "has not archived",
            "If all members are lost now, so are these changes."),
        Kind::FollowerArchive => row(Lag, Warning, ArchiveNotWritten, "finds that its archive lacks",
            "A restore from there loses these changes."),
    })
}
