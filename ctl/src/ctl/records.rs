//! Reads and changes what a cluster of `kvorum init` records about its authority.

use std::time::SystemTime;

use kvorum_authority::Digest;
use kvorum_authority::issuing::unix_seconds;
use kvorum_authority::records::{ROLE, Record, Records};
use kvorum_base::calendar::utc_text;
use kvorum_client::{Client, EtcdError, Permission};

use crate::command::{EXIT_ERROR, Failure};

pub async fn read(client: &Client) -> Result<Records, Failure> {
    match client.auth().role(ROLE).await {
        Ok(role) => Ok(Records::of_keys(role.perm.iter().map(|permission| &permission.key[..]))),
        Err(error) if error.is(EtcdError::RoleNotFound) => {
            Err(Failure::new(EXIT_ERROR, "this cluster was not made by `kvorum init`")
                .with_detail("For other clusters, see `kvorumutl certs --help` and `kvorumctl member add --help`."))
        }
        Err(error) => Err(error.into()),
    }
}

/// The fingerprint of the cluster's authority. Fails while that is being changed.
pub fn authority(records: &Records) -> Result<Digest, Failure> {
    records.settled_authority().ok_or_else(|| {
        Failure::new(EXIT_ERROR, "the cluster is changing its authority")
            .with_detail("`kvorumctl authority change` shows what it waits for.")
    })
}

pub async fn add(client: &Client, record: &Record) -> Result<(), Failure> {
    Ok(client.auth().grant_permission(ROLE, Permission::read(record.to_key())).await.map(drop)?)
}

pub async fn remove(client: &Client, record: &Record) -> Result<(), Failure> {
    match client.auth().revoke_permission(ROLE, Permission::read(record.to_key())).await {
        Err(error) if !error.is(EtcdError::PermissionNotGranted) => Err(error.into()),
        _ => Ok(()),
    }
}

pub fn now() -> i64 {
    unix_seconds(SystemTime::now())
}

/// A time of a record, to the second.
pub fn time_text(unix_seconds: i64) -> String {
    let since = std::time::Duration::from_secs(unix_seconds.try_into().unwrap_or(0));
    utc_text(SystemTime::UNIX_EPOCH + since).replace(".000000", "")
}
