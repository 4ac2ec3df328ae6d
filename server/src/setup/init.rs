//! `kvorum init`: makes a cluster of one, empty or from a backup.

use std::io::IsTerminal as _;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::process::{Command as Program, Stdio};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail, ensure};
use kvorum_authority::folder::{self, Folder};
use kvorum_authority::issuing::{random, unix_seconds};
use kvorum_authority::keyring::{Keyring, SAFE_CHANGES_MAX};
use kvorum_authority::records::Record;
use kvorum_authority::token::{self, Token};
use kvorum_base::flags::{Flag, Parsed};
use kvorum_base::golang::printable;
use kvorum_base::ids::bytes_to_hex;
use kvorum_base::urls::Url;
use kvorum_config::SavedFiles;
use kvorum_disk::directory::MemberPaths;
use kvorum_net::certs_dir::CertsDir;

use super::address::Address;
use super::directory::{Staged, has_data};
use super::identity::Identity;
use super::runner::{self, Runner};
use super::{ADDRESS, Command, DATA_DIR, NAME, RESET};

const RESTORE: Flag = Flag::text("restore", "begin with the data of this snapshot file");
const RESTORE_ARCHIVE: Flag = Flag::text("restore-archive", "begin with the data of this archive, at --restore-at");
const RESTORE_AT: Flag = Flag::text("restore-at", "the point of --restore-archive: a revision, a time, or latest");
const AUTHORITY: Flag =
    Flag::text("authority", "for a restore on a new machine: a copy of the folder `certs` of a former member");

/// How long a former member may take to accept a connection, before it counts as stopped.
const FORMER_MEMBER_TIME_MAX: Duration = Duration::from_secs(2);

/// Prefixes of the `kvorumutl snapshot restore` flags that users may not pass: `init` chooses the member and paths.
const OWN_TOOL_FLAGS: [&str; 5] = ["--name", "--data-dir", "--wal-dir", "--initial-", "--to-snapshot"];

const NEW_TOKEN: &str = "`kvorumctl token create` prints a token for `kvorum join`.";

pub const COMMAND: Command = Command {
    help: "\
Usage: kvorum init [flags] [-- flags of `kvorumutl snapshot restore`]

Make a cluster with this machine as its first member, and print the command for further machines. The cluster has
mutual TLS, authentication, automatic repair and reclaiming of space, and renews its members' certificates.

If the systemd service kvorum is installed, it is enabled and started. Otherwise the member runs in the foreground,
with its data in default.etcd. kvorumctl then finds the credentials of root by itself.

After a restore, applications keep their credentials if this machine was a member, or if --authority is given.
",
    flags: &[NAME, ADDRESS, DATA_DIR, RESET, RESTORE, RESTORE_ARCHIVE, RESTORE_AT, AUTHORITY],
    takes_token: false,
    run,
};

fn run(parsed: &Parsed) -> anyhow::Result<()> {
    let restore = restore_arguments(parsed)?;
    let runner = Runner::choose(parsed)?;
    let files = &runner.files;
    let is_member = files.settings.exists() && files.certs.keyring().exists();
    match (has_data(files), parsed.is_set(&RESET)) {
        (true, false) if is_member && restore.is_none() => {
            Identity::check_unchanged(parsed, files)?;
            eprintln!("This machine is a member already. {NEW_TOKEN}");
            return runner.start();
        }
        (true, false) => bail!("{} has data. Add --reset to move them aside", files.data_dir.display()),
        (false, false) if files.certs.initial_cluster().exists() && restore.is_none() => bail!(
            "this machine belongs to a cluster, but has no data. To return to that cluster, run `kvorum join`. To make \
             an empty one instead, add --reset"
        ),
        _ => {}
    }

    let identity = Identity::choose(parsed, files, Address::of_machine)?;
    let Identity { name, address } = &identity;
    let (keyring, mut records) =
        if restore.is_some() { authority_after(parsed, files, address)? } else { (Keyring::new()?, Vec::new()) };
    let token = Token::new(keyring.fingerprint(), vec![address.peer_address()])?;
    // The output of a member in the foreground is its log, unless a person reads it.
    let shows_token = runner.is_service || std::io::stdout().is_terminal();
    let now = unix_seconds(SystemTime::now());
    records.extend(shows_token.then(|| Record::of_token(&token, token::DEFAULT_LIFETIME, now)));

    // A wrong backup must be noticed before the member stops.
    let staged = Staged::begin(files)?;
    let cluster_token = bytes_to_hex(&random::<8>()?);
    let members = format!("{name}={}", address.peer_url());
    if let Some(arguments) = &restore {
        let mut tool = Program::new(std::env::current_exe()?.with_file_name("kvorumutl"));
        tool.args(["snapshot", "restore", "--name", name, "--initial-cluster", &members]);
        tool.args(["--initial-advertise-peer-urls", &address.peer_url(), "--initial-cluster-token", &cluster_token]);
        // The tool's advice is for clusters that are configured by flags.
        runner::run(tool.stdout(Stdio::null()).arg("--data-dir").arg(&staged.0.data_dir).args(arguments))
            .context("nothing was changed")?;
        ensure!(
            MemberPaths::new(&staged.0.data_dir, None).wal.exists(),
            "with the flags after --, kvorumutl has written no whole data directory, so nothing was changed"
        );
    }
    let certs = staged.write(files, &identity, &keyring, Some(&cluster_token), records)?;
    if restore.is_some() {
        folder::write(&certs.0.initial_cluster(), members)?;
    }
    runner.while_stopped(|| address.bind().and_then(|_| runner.install(staged)))?;

    let hours = token::DEFAULT_LIFETIME.as_secs() / 3600;
    let reset = if restore.is_some() { "\nAdd --reset on a machine that still has data.\n" } else { "" };
    let invitation = match shows_token {
        true => format!("Run this on each further machine, within {hours} hours:\n\n  kvorum join {token}\n{reset}"),
        false => NEW_TOKEN.to_owned(),
    };
    if !runner.is_service {
        println!("{invitation}");
    }
    runner.start()?;
    let cluster = if restore.is_some() { "the restored cluster" } else { "a new cluster" };
    println!("{name} is the first member of {cluster}, at {}.\n{invitation}", address.client_url());
    Ok(())
}

/// The arguments of `kvorumutl snapshot restore` that name the backup; `None` for an empty cluster.
fn restore_arguments(parsed: &Parsed) -> anyhow::Result<Option<Vec<String>>> {
    ensure!(parsed.operands.is_empty() || parsed.separator == Some(0), "`kvorum init` takes only flags");
    let mut arguments: Vec<String> = parsed.operands.iter().map(ToString::to_string).collect();
    if let Some(flag) = arguments.iter().find(|word| OWN_TOOL_FLAGS.iter().any(|own| word.starts_with(own))) {
        bail!("`kvorum init` chooses the member and its files, so leave out {}; nothing was changed", printable(flag));
    }

    match [&RESTORE, &RESTORE_ARCHIVE, &RESTORE_AT].map(|flag| parsed.is_given(flag).then(|| parsed.value(flag))) {
        [None, None, None] if arguments.is_empty() && !parsed.is_given(&AUTHORITY) => return Ok(None),
        [Some(file), None, None] => arguments.extend(["--".to_owned(), file.to_owned()]),
        [None, Some(archive), Some(point)] => {
            arguments.extend([format!("--archive={archive}"), format!("--at={point}")])
        }
        _ => bail!("a restore needs either --restore FILE, or --restore-archive and --restore-at"),
    }
    Ok(Some(arguments))
}

/// The authority of a restored cluster, and the revocations that its backup may lack. As the successor of the former
/// authority, it keeps the applications' credentials valid, and the former members out.
fn authority_after(parsed: &Parsed, files: &SavedFiles, own: &Address) -> anyhow::Result<(Keyring, Vec<Record>)> {
    let is_given = parsed.is_given(&AUTHORITY);
    let former = Folder(if is_given { CertsDir::new(parsed.value(&AUTHORITY)) } else { files.certs.clone() });
    let Some(keyring) = former.keyring()? else {
        ensure!(!is_given, "--authority: {} is missing", former.0.keyring().display());
        ensure!(
            files.certs.path().exists() || !files.settings.exists(),
            "{} is missing. If an interrupted command has moved it to before-repair-TIME/certs, name it with \
             --authority. To make a new authority instead, move {} away",
            files.certs.path().display(),
            files.settings.display()
        );
        eprintln!("The cluster gets a new authority, so give each application new credentials.");
        return Ok((Keyring::new()?, Vec::new()));
    };

    // Applications would accept both clusters.
    let members = String::from_utf8_lossy(&folder::read(&former.0.initial_cluster())?.unwrap_or_default()).into_owned();
    for (name, url) in members.trim().split(',').filter_map(|member| member.split_once('=')) {
        let other = Url::parse(url).ok().filter(|_| url != own.peer_url());
        let mut sockets = other.iter().flat_map(|url| url.host_port().to_socket_addrs()).flatten();
        if sockets.any(|socket| TcpStream::connect_timeout(&socket, FORMER_MEMBER_TIME_MAX).is_ok()) {
            bail!(
                "the former member {} still runs at {}. Stop all other members first",
                printable(name),
                printable(url)
            );
        }
    }
    if keyring.changes() >= SAFE_CHANGES_MAX {
        eprintln!(
            "Warning: credentials from before the last {SAFE_CHANGES_MAX} restores or changes of the authority may \
             stop working. Give those applications new ones."
        );
    }
    Ok((keyring.successor()?.completed(), former.revoked()?.into_iter().map(Record::Revoked).collect()))
}
