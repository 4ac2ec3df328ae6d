//! A program that manages members, users and snapshots, and asks for a diagnosis.

use std::fmt::Debug;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::Stream;
use futures_util::TryStreamExt;
use kvorum_client::cluster::MemberList;
use kvorum_client::diagnostics::*;
use kvorum_client::maintenance::SaveError;
use kvorum_client::response::*;
use kvorum_client::{Auth, Client, Cluster, Error, ErrorKind, Maintenance, Permission, Result, Snapshot};
use kvorum_server::embed;

use crate::Outcome;

pub async fn run(folder: &Path) -> Outcome {
    let member = embed::start_with_flags(folder.join("data"), &["--name=first"])?;
    let client = Client::connect(member.client_url()).await?;
    client.auth().add_role("reader").await?;
    assert_eq!(client.auth().roles().await?.roles, ["reader"]);

    let activity: ActivityResponse = client.diagnostics().activity(ActivityRequest::default()).await?;
    assert_eq!(activity.members[0].member_name, "first");
    let examined: ExamineResponse = client.diagnostics().examine().await?;
    assert_eq!(examined.members[0].name, "first");

    save_snapshots(&client, folder).await?;
    change_members(&client).await
}

async fn save_snapshots(client: &Client, folder: &Path) -> Outcome {
    let pieces: Vec<Bytes> = client.maintenance().snapshot().await?.try_collect().await?;
    assert!(!pieces.is_empty());

    let snapshot = folder.join("snapshot.db");
    assert_eq!(client.maintenance().save_snapshot(&snapshot).await?, snapshot.metadata()?.len());
    let unsaved = client.maintenance().save_snapshot(folder.join("missing/snapshot.db")).await;
    assert!(matches!(unsaved, Err(SaveError::File { .. })));
    assert_eq!(unsaved.map_err(Error::from).map_err(|error| error.kind()), Err(ErrorKind::File));
    Ok(())
}

async fn change_members(client: &Client) -> Outcome {
    assert_eq!(client.cluster().members().await?.members[0].name, "first");

    // The member dials these URLs, so they are ports of this program.
    let ports = [std::net::TcpListener::bind("127.0.0.1:0")?, std::net::TcpListener::bind("127.0.0.1:0")?];
    let (first, second) = (format!("http://{}", ports[0].local_addr()?), format!("http://{}", ports[1].local_addr()?));
    let learner = client.cluster().add_learner(std::iter::once(&first)).await?.member.ok_or("no member")?;
    assert_eq!(learner.peer_urls, [first]);
    let members = client.cluster().update(learner.id, &second).await?.members;
    assert!(members.iter().any(|member| member.peer_urls == [second.as_str()]));
    assert_eq!(client.cluster().remove(learner.id).await?.members.len(), 1);
    Ok(())
}

// The code below is compiled but never run. Programs spawn these futures, so each must be `Send`.
const _: fn(&Client) = |client| {
    fn is_send(_: impl Send) {}
    is_send((operations(client), diagnostics(client)));
};

async fn operations(client: &Client) -> Result<()> {
    let connection = client.connection();
    let (auth, cluster, member) =
        (Auth::new(connection), Cluster::new(connection), Maintenance::new(connection).at(""));
    let mut snapshot = client.maintenance().snapshot().await?;
    let (permission, info) =
        (auth.role("").await?.perm.remove(0), member.status().await?.downgrade_info.unwrap_or_default());
    typed! {
        (auth.enable().await?, auth.disable().await?) => (AuthEnableResponse, AuthDisableResponse);
        (auth.status().await?, auth.authenticate("", "").await?) => (AuthStatusResponse, AuthenticateResponse);
        [auth.add_user("", "").await?, auth.add_user_without_password("").await?] => [AuthUserAddResponse; 2];
        (auth.user("").await?, auth.users().await?) => (AuthUserGetResponse, AuthUserListResponse);
        (auth.delete_user("").await?, auth.delete_role("").await?) => (AuthUserDeleteResponse, AuthRoleDeleteResponse);
        auth.change_password("", "").await? => AuthUserChangePasswordResponse;
        auth.grant_role("", "").await? => AuthUserGrantRoleResponse;
        auth.revoke_role("", "").await? => AuthUserRevokeRoleResponse;
        auth.grant_permission("", Permission::read("").prefix()).await? => AuthRoleGrantPermissionResponse;
        auth.revoke_permission("", Permission::write("").from_key()).await? => AuthRoleRevokePermissionResponse;
        Permission::read_write("").to("") => Permission;
        (permission.perm_type, permission.key, permission.range_end) => (i32, Bytes, Bytes);
        (cluster.members().serializable().await?, cluster.sync_endpoints().await?) => (MemberListResponse, ());
        cluster.promote(MemberId(1)).await? => MemberPromoteResponse;
        [member.alarms().await?, member.raise_alarm(1, AlarmType::Nospace).await?] => [AlarmResponse; 2];
        member.disarm(AlarmMember::default()).await? => AlarmResponse;
        (member.defragment().await?, member.move_leader(1).await?) => (DefragmentResponse, MoveLeaderResponse);
        (member.hash().await?, member.hash_kv(1).await?) => (HashResponse, HashKvResponse);
        [member.validate_downgrade("").await?, member.enable_downgrade("").await?] => [DowngradeResponse; 2];
        (member.cancel_downgrade().await?, info.enabled, info.target_version) => (DowngradeResponse, bool, String);
        (snapshot.next().await?, snapshot.remaining_bytes(), snapshot.version()) => (Option<Bytes>, Option<u64>, &str);
    }
    Ok(())
}

async fn diagnostics(client: &Client) -> Result<()> {
    let diagnostics = Diagnostics::new(client.connection()).at("");
    typed! {
        diagnostics.slow_requests(SlowRequestsRequest::default()).await? => SlowRequestsResponse;
        diagnostics.diagnose().await? => DiagnoseResponse;
    }
    Ok(())
}

const _: fn(Error) = |error| match SaveError::from(error) {
    SaveError::Download(error) => drop::<Error>(error),
    SaveError::File { path, error } => drop::<(PathBuf, std::io::Error)>((path, error)),
    _ => {}
};

implemented! {
    [Clone + Debug + Send + Sync + Unpin] Auth, Cluster, Diagnostics, Maintenance;
    [Clone + Debug + Eq + Send + Sync + Unpin] Permission;
    [Clone + Send + Sync + Unpin] MemberList;
    [Debug + Send + Stream<Item = Result<Bytes>> + Sync + Unpin] Snapshot;
    [std::error::Error + Send + Sync] SaveError;
}
