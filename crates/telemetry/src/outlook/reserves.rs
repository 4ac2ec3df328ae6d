//! When a reserve is low, and what to tell the operator. Depends only on the reserve, which may come from another member.

use std::time::Duration;

use kvorum_api::kvorumpb::reserve::Kind;
use kvorum_api::kvorumpb::{Reserve, Severity};
use kvorum_base::units;

use super::Verdict;
use super::trend::{DAY, HOUR, MINUTE};

/// The name of the disk that holds only log files, without which a member keeps working.
pub const LOG_FILES: &str = "--log-outputs";

/// A reserve of which a fifth should be left.
pub fn reserve(kind: Kind, name: &str, used: u64, limit: u64) -> Reserve {
    let [used, limit] = [used, limit].map(|amount| i64::try_from(amount).unwrap_or(i64::MAX));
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
    let (is_critical, is_warning, is_notice) = match rule.measure {
        Measure::Bytes | Measure::Count => {
            let ends_within = |seconds| reserve.has_end && reserve.seconds_left <= seconds;
            let is_low = left <= reserve.margin;
            let is_near = ends_within(if is_low { HOUR } else { 5 * MINUTE });
            (left <= reserve.margin / 4 || is_near, is_low || ends_within(3 * DAY), false)
        }
        Measure::Room => (false, false, left < 0),
        // Certificates that last days are usually renewed automatically, when a third of their time is left.
        Measure::Date { warning_seconds_min, notice_seconds } => (
            reserve.used < 0 || left <= (reserve.limit / 10).min(DAY),
            left <= (reserve.limit / 4).clamp(warning_seconds_min, 30 * DAY),
            left <= notice_seconds,
        ),
        Measure::Fault => (true, true, true),
        Measure::Lag => (false, left <= 0, false),
    };
    let found = [(is_critical, Severity::Critical), (is_warning, Severity::Warning), (is_notice, Severity::Notice)];
    found.into_iter().find(|(holds, _)| *holds).map(|(_, severity)| severity.min(rule.severity_max))
}

/// `member` is how the sentences call the reserve's member.
pub fn verdict(reserve: &Reserve, member: &str) -> Option<Verdict> {
    let (rule, severity) = (rule(reserve)?, severity(reserve)?);
    let Rule { mut cause, what, effect, mut advice, .. } = rule;
    let Reserve { name, detail, used, limit, seconds_left, .. } = reserve;
    let amount = |amount: i64| match rule.measure {
        Measure::Count => units::count(amount.max(0).unsigned_abs()),
        _ => units::size(amount.max(0).unsigned_abs()),
    };
    let time = |seconds: i64| units::time(Duration::from_secs(seconds.unsigned_abs().max(1)));
    let state = match rule.measure {
        Measure::Bytes | Measure::Count => {
            let place = if detail.is_empty() { name.clone() } else { format!("{name}, {detail}") };
            let end = match (left(reserve) > 0, reserve.has_end) {
                (false, _) => String::new(),
                (true, true) => format!(", which lasts {} at the current rate", time(*seconds_left)),
                (true, false) => ", and there is no steady growth that tells for how long".to_owned(),
            };
            let (left, limit) = (amount(left(reserve)), amount(*limit));
            format!("{member} is running out of {what} ({place}): {left} of {limit} are left{end}")
        }
        Measure::Room => {
            format!("{what} of {member} needs {}, but its disk has {} {detail}", amount(*used), amount(*limit))
        }
        Measure::Date { .. } => {
            let is_own = matches!(reserve.kind(), Kind::Certificate | Kind::AutomaticCertificate);
            let end = if *used < 0 {
                if is_own {
                    cause = "certificate-not-yet-valid";
                }
                advice = "Check the clock of this machine, and of the one that issued it.";
                format!("becomes valid only in {}", time(*used))
            } else if *seconds_left < 0 {
                if is_own {
                    cause = "certificate-expired";
                }
                format!("expired {} ago", time(*seconds_left))
            } else {
                format!("expires in {}", time(*seconds_left))
            };
            format!("{member} {what} the {} ({name}), which {end}", detail.trim_start_matches("the "))
        }
        Measure::Lag => format!("{member} {what} the changes of the last {}: {detail}", time(*used)),
        Measure::Fault => format!("{member} cannot load {what} for {name}: {detail}"),
    };
    Some(Verdict { severity, cause, summary: format!("{state}. {effect}"), advice })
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
    cause: &'static str,
    what: &'static str,
    effect: &'static str,
    advice: &'static str,
}

/// `None` for a kind of a newer release.
fn rule(reserve: &Reserve) -> Option<Rule> {
    use Measure::{Bytes, Count, Fault, Lag, Room};
    use Severity::{Critical, Notice, Warning};
    const OWN: Measure = Measure::Date { warning_seconds_min: 3 * HOUR, notice_seconds: 7 * DAY };
    const FOREIGN: Measure = Measure::Date { warning_seconds_min: 0, notice_seconds: DAY };
    let (disk_severity, disk_effect) = match &*reserve.name {
        LOG_FILES => (Warning, "On a full disk, log lines are lost."),
        "--audit-log" => (Critical, "On a full disk, audit lines are lost or writes are refused."),
        _ => (Critical, "On a full disk, the member stops."),
    };
    #[rustfmt::skip]
    let (measure, severity_max, cause, what, effect, advice) = match reserve.kind() {
        Kind::Unknown => return None,
        Kind::DiskSpace => (Bytes, disk_severity, "disk-nearly-full", "disk space", disk_effect,
            "Enlarge the disk, or move other files off it (`du -x` finds them). Delete nothing inside the data directory or \
             --wal-dir."),
        Kind::Inodes => (Count, disk_severity, "inodes-nearly-used-up", "inodes on its disk", disk_effect,
            "Find the folder with many small files (`du -x --inodes`), and move them off this disk. Delete nothing inside the \
             data directory or --wal-dir."),
        Kind::DiskForCopy => (Room, Notice, "disk-too-small", "A second copy of the database",
            "A defragmentation fails, and so may a database that the leader sends after an outage.",
            "Enlarge the disk to three times the size of the database, or delete keys and compact."),
        Kind::DiskForQuota => (Room, Notice, "disk-too-small", "The quota",
            "If the data grow, a full disk stops the member before the alarm NOSPACE protects it.",
            "Enlarge the disk, or lower --quota-backend-bytes."),
        Kind::Quota => (Bytes, Critical, "database-fills-up", "quota", "At the quota, nothing can be written, only deleted.",
            "`kvorumctl top` shows who writes. Compact the history (--auto-compaction-retention does it regularly), or raise \
             --quota-backend-bytes on all members."),
        Kind::DatabaseFile => (Bytes, Critical, "database-file-limit", "room for its database file",
            "When the file cannot grow, the member stops.",
            "Raise the limit (`ulimit -v` or LimitAS= for the address space, `ulimit -f` or LimitFSIZE= for files), and restart \
             the member."),
        Kind::Memory => (Bytes, Critical, "memory-nearly-full", "memory", "Without memory, the system kills the member.",
            "Allow more memory, or move other programs away. The member needs less after a compaction, and with a lower \
             --value-budget-bytes."),
        Kind::Buffers => (Bytes, Warning, "buffers-nearly-full", "memory for unread replies and incomplete requests",
            "At the limit, clients that hold much of it are refused with \"too many requests\".",
            "`kvorumctl top` shows which clients get the most bytes. They should read their replies, and ask for less at a time."),
        Kind::Descriptors => (Count, Critical, "descriptors-nearly-used-up", "file descriptors",
            "Without them, the member cannot open its next log file, and stops.",
            "Raise the limit of open files (`ulimit -n`, LimitNOFILE=). `ls -l /proc/PID/fd` shows what is open."),
        Kind::Threads => (Count, Critical, "threads-nearly-used-up", "threads",
            "Without new threads, reads, backups and defragmentations fail.",
            "Raise the limit (TasksMax=, the pod's limit of PIDs, `ulimit -u`), or end other processes that share it."),
        Kind::Connections => (Count, Critical, "too-many-connections", "connections",
            "At the limit, no new connection is served.",
            "Find the client that opens so many (`ss -tn`), or raise the limit of open files (`ulimit -n`, LimitNOFILE=) and \
             restart the member."),
        Kind::Watchers => (Count, Critical, "too-many-watchers", "watchers", "At the limit, new watches are canceled.",
            "Find the client that does not cancel its watches (`kvorumctl top`). One watch of a prefix can replace many."),
        Kind::Tokens => (Count, Critical, "too-many-tokens", "places for tokens", "At the limit, logins are refused.",
            "Clients should keep their token instead of logging in for each request. Or lower --auth-token-ttl."),
        Kind::Certificate if reserve.name.ends_with("trusted-ca-file") => (OWN, Critical, "certificate-expires", "uses",
            "While it is not valid, new connections fail; open ones continue.",
            "Append the new authority to this file on all members and clients, then reissue the certificates. Remove the old \
             authority last: without it, all that it signed is refused at once."),
        Kind::Certificate => (OWN, Critical, "certificate-expires", "uses",
            "While it is not valid, new connections fail; open ones continue.",
            "Renew the certificate and replace the file. The member reads it again without a restart."),
        Kind::AutomaticCertificate => (OWN, Warning, "certificate-expires", "generated",
            "While it is not valid, those that verify it cannot connect; members with --peer-auto-tls do not verify it.",
            "Move cert.pem and key.pem out of that folder, and restart the member: it generates new ones."),
        Kind::ClientCertificate => (FOREIGN, Warning, "client-certificate-expires", "has a client with",
            "After that, the client cannot connect again.",
            "Give the client a new certificate. This finding ends when it connects with that, or after an hour."),
        Kind::RevocationList => (FOREIGN, Warning, "revocation-list-outdated", "uses",
            "The member keeps using an outdated list, so it accepts certificates that were revoked later.",
            "Replace the file with the authority's current list. The member reads it again without a restart."),
        Kind::TlsFiles => (Fault, Critical, "tls-files-unusable", "its TLS files",
            "New connections fail, and so may a restart.",
            "Repair the file. The member reads it again without a restart."),
        Kind::LeaderArchive => (Lag, Warning, "archive-lags", "has not archived",
            "If all members are lost now, so are these changes.",
            "Repair the store of --archive, or the access to it. The archive then catches up by itself."),
        Kind::FollowerArchive => (Lag, Warning, "archive-not-written", "finds that its archive lacks",
            "A restore from there loses these changes.",
            "Only the leader writes the archive. Run Kvorum with the same --archive on all members. A folder must be one that \
             they share, such as a network file system; otherwise use a bucket."),
    };
    Some(Rule { measure, severity_max, cause, what, effect, advice })
}
