//! The `--restore-` flags of `member start`: a new cluster begins with the data of a backup.
//!
//! Only the first founder restores. It keeps its peer port closed until then, so the other founders wait for it, and
//! then join it. The flags stay in a container's command line for good, so a restore needs the same evidence as the
//! founding of an empty cluster: every other founder has answered that it has no data.

use std::path::Path;

use kvorum_base::golang::printable;
use kvorum_cluster::verdict::Answer;

use super::Local;
use crate::command::{EXIT_ERROR, Failure, Flag, Parsed, Word, execute};
use crate::ctl::member::server_flags::ServerFlags;
use crate::ctl::member::waiting::Hold;

pub const SNAPSHOT: Flag =
    Flag::text("restore-snapshot", "with --founders: begin a new cluster from this snapshot file, once it exists");
pub const AT: Flag =
    Flag::text("restore-at", "with --founders: begin a new cluster from this point of an archive, such as latest");
pub const ARCHIVE: Flag = Flag::text("restore-archive", "the archive of --restore-at; without it, the server's");
pub const TIMELINE: Flag = Flag::count("restore-timeline", "the timeline of --restore-at, if the archive has several");
pub const IDENTITY: Flag = Flag {
    value: Some("strings"),
    ..Flag::text("restore-identity", "files with private keys, if the archive of --restore-at is encrypted")
};

pub struct Restore {
    snapshot: Option<String>,
    /// The arguments of `kvorumutl snapshot restore`, without those that describe the member.
    arguments: Vec<String>,
}

impl Restore {
    /// `None` if the flags ask for no restore.
    pub fn read(parsed: &Parsed, server: &ServerFlags) -> Result<Option<Self>, Failure> {
        let given = |flag: &Flag| Some(parsed.value(flag)).filter(|value| parsed.is_given(flag) && !value.is_empty());
        if let Some(flag) = [ARCHIVE, TIMELINE, IDENTITY].iter().find(|flag| given(flag).is_some())
            && given(&AT).is_none()
        {
            return Err(Failure::usage(format!("--{} needs --restore-at", flag.name)));
        }

        let mut restore = match (given(&SNAPSHOT), given(&AT)) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => return Err(Failure::usage("give either --restore-snapshot or --restore-at")),
            (Some(file), None) => Self { snapshot: Some(file.to_owned()), arguments: Vec::new() },
            (None, Some(point)) => {
                let archive = given(&ARCHIVE).map(str::to_owned).or_else(|| server.own_value("archive"));
                let missing = || Failure::usage("--restore-at needs --restore-archive, or a server with --archive");
                let mut arguments =
                    vec![format!("--archive={}", archive.ok_or_else(missing)?), format!("--at={point}")];
                arguments.extend(given(&TIMELINE).map(|timeline| format!("--timeline={timeline}")));
                arguments.extend(given(&IDENTITY).map(|files| format!("--archive-identity={files}")));
                if server.is_on("archive-instance-credentials") {
                    arguments.push("--archive-instance-credentials".to_owned());
                }
                Self { snapshot: None, arguments }
            }
        };
        for flag in ["wal-dir", "initial-cluster-token"] {
            restore.arguments.extend(server.value(flag).map(|value| format!("--{flag}={value}")));
        }
        Ok(Some(restore))
    }

    /// Tells the caller to wait while the snapshot is missing, or another founder has not answered that it has no data.
    pub async fn require_new_cluster(&self, local: &Local<'_>) -> Result<(), Hold> {
        if let Some(file) = self.snapshot.as_ref().filter(|file| !Path::new(file).exists()) {
            return Err(Hold::Wait(format!("the snapshot {} does not exist yet", printable(file))));
        }

        let others: Vec<_> = local.founders().filter(|(name, _)| *name != local.name).collect();
        let answers = local.peer_ports.ask(others.iter().map(|(_, url)| *url)).await;
        let answers = answers.map_err(|error| Failure::new(EXIT_ERROR, error))?;
        let is_empty = |name| others.iter().any(|(other, url)| *other == name && Answer::is_empty_disk(&answers[*url]));
        match others.iter().find(|(name, _)| !is_empty(*name)) {
            None => Ok(()),
            Some((name, _)) => {
                Err(Hold::Wait(format!("no restore until {} has answered that it has no data", printable(name))))
            }
        }
    }

    /// Writes the data directory. An interrupted restore leaves no data.
    pub fn run(&self, local: &Local<'_>) -> Result<(), Failure> {
        let member = [
            format!("--name={}", local.name),
            format!("--data-dir={}", local.data_dir.display()),
            format!("--initial-cluster={}", local.founders),
            format!("--initial-advertise-peer-urls={}", local.peer_urls.join(",")),
        ];
        let flags = self.arguments.iter().chain(&member).map(String::as_str);
        let words = ["snapshot", "restore"].into_iter().chain(flags).chain(["--"]).chain(self.snapshot.as_deref());
        eprint!("{}", execute(&crate::utl::PROGRAM, &words.map(Word::from).collect::<Vec<_>>())?);
        Ok(())
    }
}
