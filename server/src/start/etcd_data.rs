//! Reads and checks a data directory that etcd has left, before it is converted. Nothing here changes a file.

use std::fmt::Display;

use kvorum_api::raftpb::{self, EntryType};
use kvorum_config::Config;
use kvorum_disk::{MemberFiles, directory};
use kvorum_node::restart::read_position;
use kvorum_start::Settings;
use kvorum_start::log::{self, JudgedLog, StoredDatabase, UnusableLog};
use kvorum_start::reading::Fault;
use kvorum_store::Backend;

use crate::start::stored_versions::check_database;

/// Checks the database and the log. Fails if etcd is still running on them.
pub fn examine(config: &Config, settings: &Settings) -> Result<JudgedLog, Fault> {
    let places = config.member_paths();
    let _lock = directory::lock_out_etcd(&places).map_err(refusal)?;
    let database = directory::examine(&places, &check_entry, u64::MAX).map_err(refusal)?.database;
    check_database(config, &database, &places.database()).map_err(refusal)?;
    check_log(config, settings, &database).map_err(|error| refusal(format_args!("{}: {error}", places.wal.display())))
}

/// Checks the log beside a database of etcd, as the start will after the conversion. Takes no lock.
pub fn check_log(config: &Config, settings: &Settings, database: &dyn Backend) -> Result<JudgedLog, UnusableLog> {
    let files = MemberFiles::real(config.member_paths());
    let database = StoredDatabase { position: Some(read_position(database)?), is_received: false };
    let mut judged = log::judge(&files, settings, kvorum_disk::inspect(&files, database.applied())?, &database)?;
    judged.data.needs_conversion = true;
    Ok(judged)
}

/// Checks that Kvorum can apply this entry of etcd's log.
pub fn check_entry(entry: &raftpb::Entry) -> Result<(), String> {
    match (entry.r#type(), &entry.data) {
        (EntryType::EntryNormal, Some(data)) if !data.is_empty() => kvorum_store::check_entry_data(data),
        _ => Ok(()),
    }
}

/// No repair applies to etcd's data: the operator may want to start etcd on them again.
pub fn refusal(error: impl Display) -> Fault {
    Fault::Refusal(format!("cannot take over the data of etcd: {error}"))
}
