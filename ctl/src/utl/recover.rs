//! `recover`: lets the survivor of a lost majority continue the cluster. The member decides and acts
//! (`kvorum_cluster::lost_majority`); this command shows its census, and passes the operator's answer on.

use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kvorum_base::golang::printable;
use kvorum_cluster::lost_majority::{Census, CensusRow, Fate, Veto};
use kvorum_disk::directory::{MemberPaths, aside};
use kvorum_disk::file::File;
use kvorum_disk::{DiskError, Marker, MemberFiles, OpenMode};
use kvorum_start::recover_request::{RecoverOrder, RecoverRequest};
use rustix::fs::{FlockOperation, flock};

use super::{LOCK_INTERVAL, check_exists, to_failure};
use crate::command::{Action, Command, Failure, Flag, Parsed};
use crate::print::{columns, is_confirmed};

const DATA_DIRECTORY: Flag =
    Flag::text("data-dir", "data directory of the surviving member, which must run (required)");
const YES: Flag = Flag::switch("yes", "do not ask for confirmation");
const NO_COPY: Flag = Flag::switch("no-copy", "keep no copy of the data, because the disk has no room for one");

/// The time between two checks that the member still runs.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How long the member may take for a census. An order has no limit, because its time grows with the data.
const CENSUS_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) const COMMAND: Command = Command {
    name: "recover",
    about: "Continue a cluster from one survivor, after most members have lost their data",
    long: "Continue a cluster from one survivor, after most members have lost their data for good. Run this on the\n\
           survivor's machine or in its pod, while the member runs. The command shows what is left of each member,\n\
           and asks for confirmation. It refuses if a quorum exists, or if a running member may have newer data.\n\n\
           The member keeps a copy of its files, and becomes the only voter. The other members return when they start\n\
           with an empty data directory, or with --auto-repair. No setting has to change.",
    flags: &[DATA_DIRECTORY, YES, NO_COPY],
    action: Action::Run(recover),
    ..Command::EMPTY
};

const WARNING: &str = "\
No member that answers has newer intact data than this one. If you go on, it becomes the only voter.
- Acknowledged writes that had not reached this member are lost.
- Members that are merely down or cut off lose nothing if you bring them back instead. If a majority
  of them runs out of this member's reach, you get two clusters.";

fn recover(parsed: &Parsed) -> Result<String, Failure> {
    let data = Path::new(super::directory::required(parsed, &[&DATA_DIRECTORY])?[0]);
    check_exists(data)?;
    if !is_in_use(data)? {
        let detail = "Check --data-dir, and start the member with its usual settings. It need not become ready.";
        return Err(to_failure(&format!("no member runs on {}", data.display())).with_detail(detail));
    }

    let files = MemberFiles::real(MemberPaths::new(data, None));
    become_owner(&files.places).map_err(|error| to_failure(&DiskError::new("become the owner of", data, error)))?;
    let census = exchange(&files, None)?;
    let last = census.own_log().ok_or_else(|| to_failure(&Veto::NoData))?;
    println!("{WARNING}");
    if !parsed.is_set(&YES) && !is_confirmed("Continue the cluster from this member?") {
        return Err(to_failure("nothing was changed: answer y, or add --yes"));
    }

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let copy_unix_seconds = (!parsed.is_set(&NO_COPY)).then_some(now);
    exchange(&files, Some(RecoverOrder { last, copy_unix_seconds }))?;

    let describe_copy = |time| format!("A copy of its former files is in {}.\n", aside::folder(data, time).display());
    Ok(format!(
        "\nThe cluster continues from this member.\n{}\
         Start the other members, if they do not run. Without --auto-repair, empty their data directories first.\n",
        copy_unix_seconds.map(describe_copy).unwrap_or_default()
    ))
}

/// Sends a request to the member, and prints its census. Fails if that has a veto.
fn exchange(files: &MemberFiles, order: Option<RecoverOrder>) -> Result<Census, Failure> {
    let request = RecoverRequest { nonce: RandomState::new().hash_one(Instant::now()), order, is_abandoned: false };
    let _lock = lock(files).map_err(|error| to_failure(&error))?;
    let sent = request.write(files);
    let replied = sent.map_err(|error| to_failure(&error)).and_then(|()| await_reply(files, &request));
    drop(files.remove(Marker::RecoverLock));
    let census = replied?;

    if !census.rows.is_empty() {
        let rows: Vec<_> = census.rows.iter().map(cells).collect();
        println!("{}\n", columns(&["MEMBER", "STATE", "LAST LOG ENTRY"], &rows).join("\n"));
    }
    match &census.veto {
        Some(veto) => Err(to_failure(&printable(&veto.to_string())).with_detail("The cluster was not changed.")),
        None => Ok(census),
    }
}

/// Takes the lock that shows the member that this process waits.
fn lock(files: &MemberFiles) -> Result<Box<dyn File>, DiskError> {
    let path = files.path(Marker::RecoverLock);
    let file = files.file_system.open(&path, OpenMode::CreateEmpty).map_err(DiskError::at("create", &path))?;
    if !file.try_lock().map_err(DiskError::at("lock", &path))? {
        return Err(DiskError::new("lock", &path, std::io::Error::other("another `kvorumutl recover` runs")));
    }
    Ok(file)
}

/// Lets root continue as the user that owns the member's files. The member must be able to open what this process
/// writes, and root must follow no link that this user has put into the data directory.
#[allow(unsafe_code)]
fn become_owner(places: &MemberPaths) -> std::io::Result<()> {
    let directory = places.data_directory().metadata()?;
    let owner = places.member.symlink_metadata().map_or(directory.uid(), |member| member.uid());
    // SAFETY: these calls take and return only numbers.
    let has_failed = unsafe {
        libc::geteuid() == 0 && owner != 0 && (libc::setgid(directory.gid()) != 0 || libc::setuid(owner) != 0)
    };
    if has_failed { Err(std::io::Error::last_os_error()) } else { Ok(()) }
}

fn await_reply(files: &MemberFiles, request: &RecoverRequest) -> Result<Census, Failure> {
    let began = Instant::now();
    let mut was_at_work = true;
    loop {
        let next_check = Instant::now() + CHECK_INTERVAL;
        while Instant::now() < next_check {
            if let Some(census) = request.take_reply(files).map_err(|error| to_failure(&error))? {
                return Ok(census);
            }
            std::thread::sleep(LOCK_INTERVAL);
        }

        // The lock is free for a moment when the member restarts, and the request ends a moment before the reply.
        let is_pending = files.path(Marker::RecoverRequest).exists();
        let is_at_work = is_pending && is_in_use(files.places.data_directory())?;
        if !is_at_work && !was_at_work {
            return Err(to_failure("the member has stopped, or could not reply").with_detail("Its log says why."));
        }
        if request.order.is_none() && began.elapsed() > CENSUS_TIME_MAX {
            let detail = "It may still be reading its data. Nothing was changed.";
            return Err(to_failure("the member does not reply").with_detail(detail));
        }
        was_at_work = is_at_work;
        eprintln!("Waiting for the member ({} s)", began.elapsed().as_secs());
    }
}

/// Whether a member holds the lock of this data directory.
fn is_in_use(data: &Path) -> Result<bool, Failure> {
    let folder = std::fs::File::open(data).map_err(|error| to_failure(&DiskError::new("open", data, error)))?;
    Ok(flock(folder, FlockOperation::NonBlockingLockShared).is_err())
}

fn cells(row: &CensusRow) -> Vec<String> {
    let (state, last) = match row.fate {
        Fate::Sound(last) => ("has data", Some(last)),
        Fate::OlderCopy(last) => ("has an older copy of its data", Some(last)),
        Fate::Damaged(last) => ("has a damaged database", Some(last)),
        Fate::Running => ("runs, and may have newer data", None),
        Fate::Starting => ("is starting or frozen", None),
        Fate::Rejecting => ("runs, but requests to it fail", None),
        Fate::EmptyDisk => ("has an empty disk", None),
        Fate::UnusableFiles => ("cannot use its files", None),
        Fate::OtherData => ("has data of another cluster or restore", None),
        Fate::Silent => ("does not answer", None),
    };
    let last = last.map_or_else(|| "-".to_owned(), |last| format!("{} of term {}", last.index, last.term));
    vec![printable(&row.member), if row.is_own { format!("{state} (this member)") } else { state.to_owned() }, last]
}
