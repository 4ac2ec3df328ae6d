//! `cargo xtask year`: runs an operator's year on Kvorum, and on etcd for comparison, and prints what it cost clients.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use kvorum_interop::programs::Programs;
use kvorum_interop::releases::Release;
use kvorum_interop::year::{Changes, Report, Year, markdown, run, transcript};

const USAGE: &str = "usage: cargo xtask year [--programs FOLDER] [--before FOLDER] [--etcd FOLDER] [--typed]

  --programs FOLDER  kvorum, kvorumctl and kvorumutl, or etcd and its tools (default: those of the workspace);
                     or the archive of `cargo xtask dist`, which is installed first
  --before FOLDER    the programs before the upgrade, for example those of etcd 3.6 (default: the previous release of
                     Kvorum, built from the git history; if --programs are those of etcd, the same)
  --etcd FOLDER      etcd, etcdctl and etcdutl 3.7: the cluster moves there and back, and the year is repeated on etcd
  --typed            also print the output of all commands";

const CLIENTS: usize = 8;

/// Pause of a client between two writes.
const PAUSE: Duration = Duration::from_millis(10);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The quota of the database.
const QUOTA_BYTES: usize = 64_000_000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match years(std::env::args().skip(1)).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

async fn years(mut arguments: impl Iterator<Item = String>) -> Result<(), String> {
    let mut programs = None;
    let mut before = None;
    let mut etcd = None;
    let mut is_typed = false;
    while let Some(flag) = arguments.next() {
        let folder = match flag.as_str() {
            "--programs" => &mut programs,
            "--before" => &mut before,
            "--etcd" => &mut etcd,
            "--typed" => {
                is_typed = true;
                continue;
            }
            _ => return Err(USAGE.to_owned()),
        };
        *folder = Some(PathBuf::from(arguments.next().ok_or_else(|| USAGE.to_owned())?));
    }
    let found = |folder: Option<PathBuf>| folder.as_deref().map(Programs::in_folder).transpose();
    let installation = kvorum_testkit::Folder::new();
    let programs = match programs {
        Some(archive) if archive.is_file() => Programs::from_archive(&archive, installation.path())?,
        folder => found(folder)?.unwrap_or_else(Programs::of_workspace),
    };
    let etcd = found(etcd)?;
    let before = match found(before)? {
        Some(before) => before,
        None if programs.is_kvorum() => {
            let release = Release::previous();
            println!("starting from the release {}; it is built once, which takes minutes", release.commit);
            release.programs().map_err(|reason| format!("{reason}, or name other programs with --before"))?
        }
        None => programs.clone(),
    };
    let show = |report: &Report| {
        println!("{report}");
        if is_typed {
            println!("{}", transcript(report));
        }
    };
    let first = run(&year(&before, &programs, etcd.as_ref()), show).await;
    let mut all = vec![first];
    if let Some(etcd) = &etcd {
        all.push(run(&year(etcd, etcd, None), show).await);
    }
    println!("\n{}", markdown(&all));
    let wrong = all[0].iter().map(|report| report.wrong.len()).sum::<usize>();
    if wrong > 0 { Err(format!("{wrong} lost writes, stale reads or different data")) } else { Ok(()) }
}

fn year(before: &Programs, after: &Programs, etcd: Option<&Programs>) -> Year {
    Year {
        programs: before.clone(),
        changes: Changes { upgraded: after.clone(), etcd: etcd.cloned() },
        clients: CLIENTS,
        pause: PAUSE,
        request_timeout: REQUEST_TIMEOUT,
        flags: vec![format!("--quota-backend-bytes={QUOTA_BYTES}")],
    }
}
