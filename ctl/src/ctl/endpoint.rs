//! `endpoint`: health, status and data hash of members. Each member gets its own request. Other commands that send
//! requests to single members use [`endpoints`] and [`client_at`].

use std::collections::BTreeMap;
use std::time::Instant;

use futures_util::future::join_all;
use kvorum_client::response::{AlarmType, HashKvResponse, ResponseHeader, StatusResponse};
use kvorum_client::{Client, Error, EtcdError};

use super::advertised::may_follow;
use super::global::Settings;
use super::long_call::{Work, long_call};
use super::messages::{header_json, with_header};
use super::output;
use super::output::{Answer, Style, Text};
use super::session::{self, error_text, explanation, explanations, failure};
use crate::command::{Action, Command, EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure, Flag, Parsed};
use crate::print;
use kvorum_base::golang::{self, json};
use kvorum_base::units;

pub const ALL_OF_CLUSTER: Flag =
    Flag::switch("cluster", "ask all members of the cluster, not only those of --endpoints");
const REV: Flag = Flag::number("rev", "hash up to this revision (0 means the latest)");

pub const COMMAND: Command = Command {
    name: "endpoint",
    operands: "<subcommand>",
    about: "Show health, status and data hash of members",
    examples: &[
        ("Check every member", "kvorumctl endpoint health --cluster"),
        ("Find the leader and the database sizes", "kvorumctl endpoint status --cluster -w table"),
    ],
    flags: &[ALL_OF_CLUSTER],
    action: Action::Group(&[
        Command {
            name: "health",
            about: "Check that members answer and have no alarm",
            action: Action::Perform(health),
            ..Command::EMPTY
        },
        Command {
            name: "status",
            about: "Show version, database size, leader and errors of members",
            long: "Show version, database size, leader and errors of members. The simple format has these columns: \
                endpoint,\nID, version, storage version, db size, in use, percentage not in use, quota, is leader, is \
                learner,\nraft term, raft index, raft applied index, errors, downgrade target version, downgrade \
                enabled.",
            action: Action::Perform(status),
            ..Command::EMPTY
        },
        Command {
            name: "hashkv",
            about: "Print a hash of each member's data, to compare them",
            flags: &[REV],
            action: Action::Perform(hash_kv),
            ..Command::EMPTY
        },
    ]),
    ..Command::EMPTY
};

/// The endpoints to use: those of `--endpoints`, or with `--cluster` the client URLs of all members.
pub async fn endpoints(settings: &Settings, parsed: &Parsed) -> Result<Vec<String>, Failure> {
    if !parsed.is_set(&ALL_OF_CLUSTER) {
        return Ok(settings.endpoints.clone());
    }
    let client = client_of(settings, &settings.endpoints).await?;
    let members = client.cluster().members().await.map_err(|error| {
        let text = error_text(&error);
        Failure::new(EXIT_ERROR, format!("failed to fetch endpoints from etcd cluster member list: {text}"))
    })?;

    let mut urls = Vec::new();
    for member in members.members.iter().filter(|member| !member.client_urls.is_empty()) {
        let known = urls.len();
        urls.extend(member.client_urls.iter().filter(|url| may_follow(settings, url)).cloned());
        // A command that left this member out would report success for the whole cluster.
        if urls.len() == known {
            let text = format!("member {} advertises no URL with TLS: {}", member.name, member.client_urls.join(","));
            return Err(Failure::new(EXIT_ERROR, kvorum_base::golang::printable(&text).to_string()).with_detail(
                "write https:// in its --advertise-client-urls, or give --endpoints instead of --cluster",
            ));
        }
    }
    Ok(urls)
}

/// A client that uses only this endpoint. Logs in if a password was given.
pub async fn client_at(settings: &Settings, endpoint: &str) -> Result<Client, Failure> {
    client_of(settings, &[endpoint.to_owned()]).await
}

async fn client_of(settings: &Settings, endpoints: &[String]) -> Result<Client, Failure> {
    let client = Client::lazy(settings.config_at(endpoints)?);
    let client = client.map_err(|error| session::failure(EXIT_BAD_ARGUMENTS, &error))?;
    if settings.logs_in() {
        session::log_in(&client, settings.dial_timeout).await?;
    }
    Ok(client)
}

fn health(parsed: &Parsed) -> Result<(), Failure> {
    let settings = Settings::read(parsed)?;
    session::block_on(async {
        let endpoints = endpoints(&settings, parsed).await?;
        let healths = join_all(endpoints.into_iter().map(|endpoint| health_of(&settings, endpoint))).await;
        let reasons = explanations(healths.iter().map(|health| &*health.explanation));
        let is_unhealthy = healths.iter().any(|health| !health.error.is_empty());
        let cluster_check = check_clusters(healths.iter().map(|health| (&*health.endpoint, health.cluster_id)));
        settings.printer.print(&Healths(healths))?;
        cluster_check?;
        if is_unhealthy {
            return Err(Failure::new(EXIT_ERROR, "unhealthy cluster").with_detail(reasons));
        }
        Ok(())
    })
}

async fn health_of(settings: &Settings, endpoint: String) -> Health {
    let client = match client_at(settings, &endpoint).await {
        Ok(client) => client,
        Err(failure) => {
            let error = failure.message.lines().next().unwrap_or_default().to_owned();
            let took = String::new();
            let explanation = failure.detail;
            return Health { endpoint, cluster_id: 0, is_healthy: false, took, error, explanation };
        }
    };
    let began = Instant::now();
    // Any key works: the read needs a majority, even if the response is "permission denied".
    let answer = client.get("health").await;
    let took = golang::duration_text(began.elapsed());
    let mut cluster_id = answer.as_ref().map_or(0, |answer| cluster_of(answer.header.as_ref()));
    let mut reason = String::new();
    let error = match answer {
        Err(error) if !error.is(EtcdError::PermissionDenied) => {
            explanation(&error).clone_into(&mut reason);
            error_text(&error)
        }
        _ => match client.maintenance().alarms().await {
            Err(_) => "Unable to fetch the alarm list".to_owned(),
            Ok(alarms) => {
                cluster_id = cluster_of(alarms.header.as_ref());
                let names = alarms.alarms.iter().map(|alarm| match alarm.alarm() {
                    AlarmType::Nospace => "NOSPACE ",
                    AlarmType::Corrupt => "CORRUPT ",
                    AlarmType::None => "UNKNOWN ",
                });
                let names: String = names.collect();
                if names.is_empty() { names } else { format!("Active Alarm(s): {names}") }
            }
        },
    };
    Health { endpoint, cluster_id, is_healthy: error.is_empty(), took, error, explanation: reason }
}

fn cluster_of(header: Option<&ResponseHeader>) -> u64 {
    header.map_or(0, |header| header.cluster_id)
}

/// Fails if the endpoints belong to different clusters, because a client of all of them would read the data of one or
/// the other. Cluster id 0 means unknown.
pub fn check_clusters<'a>(answers: impl Iterator<Item = (&'a str, u64)>) -> Result<(), Failure> {
    let mut clusters: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for (endpoint, cluster_id) in answers.filter(|(_, cluster_id)| *cluster_id != 0) {
        clusters.entry(cluster_id).or_default().push(endpoint);
    }
    if clusters.len() < 2 {
        return Ok(());
    }
    let lines =
        clusters.iter().map(|(cluster_id, endpoints)| format!("cluster {cluster_id:x}: {}", endpoints.join(", ")));
    let lines: Vec<String> = lines.collect();
    let message =
        "the endpoints belong to different clusters. Correct the list, or start the members with their own data";
    Err(Failure::new(EXIT_ERROR, message).with_detail(lines.join("\n")))
}

struct Health {
    endpoint: String,
    /// 0 if unknown.
    cluster_id: u64,
    is_healthy: bool,
    /// Duration of the request in Go's format; empty if no request was sent.
    took: String,
    /// Empty if the member is healthy.
    error: String,
    /// Details of the error that etcdctl does not print; may be empty.
    explanation: String,
}

struct Healths(Vec<Health>);

impl Answer for Healths {
    fn simple(&self, _: Style, text: &mut Text) {
        for Health { endpoint, took, error, .. } in &self.0 {
            if error.is_empty() {
                text.line(format!("{endpoint} is healthy: successfully committed proposal: took = {took}"));
            } else {
                let endpoint = kvorum_client::without_password(endpoint);
                eprintln!("{endpoint} is unhealthy: failed to commit proposal: {error}");
            }
        }
    }

    fn fields(&self, _: Style) -> Option<Text> {
        let mut text = Text::default();
        for health in &self.0 {
            text.quoted_field("Endpoint", health.endpoint.as_bytes());
            text.field("Health", health.is_healthy);
            text.field("Took", &health.took);
            text.field("Error", &health.error);
            text.line("");
        }
        Some(text)
    }

    fn json(&self, _: Style) -> Option<String> {
        let health_json = |health: &Health| {
            let object = json::Object::new()
                .always_text("endpoint", &health.endpoint)
                .always_truth("health", health.is_healthy)
                .always_text("took", &health.took)
                .text("error", &health.error);
            object.finish()
        };
        Some(list_or_null(self.0.iter().map(health_json)))
    }

    fn table(&self, _: Style) -> Option<String> {
        let row = |health: &Health| {
            vec![health.endpoint.clone(), health.is_healthy.to_string(), health.took.clone(), health.error.clone()]
        };
        let rows: Vec<_> = self.0.iter().map(row).collect();
        Some(print::table(&["endpoint", "health", "took", "error"], &rows))
    }
}

/// Go encodes a nil slice as `null`.
fn list_or_null(items: impl Iterator<Item = String>) -> String {
    let list = json::list(items);
    if list == "[]" { "null".to_owned() } else { list }
}

/// Sends a request to one member after the other, and prints errors to standard error. Returns the responses and the
/// errors.
async fn query_each<T>(
    settings: &Settings,
    parsed: &Parsed,
    what: &str,
    query: impl AsyncFn(Client) -> Result<T, Error>,
) -> Result<(Vec<(String, T)>, Vec<Error>), Failure> {
    let mut answers = Vec::new();
    let mut errors = Vec::new();
    for endpoint in endpoints(settings, parsed).await? {
        let client = client_at(settings, &endpoint).await?;
        match query(client).await {
            Ok(answer) => answers.push((endpoint, answer)),
            Err(error) => {
                let endpoint = kvorum_client::without_password(&endpoint);
                eprintln!("Failed to get the {what} of endpoint {endpoint} ({})", error_text(&error));
                errors.push(error);
            }
        }
    }
    Ok((answers, errors))
}

fn status(parsed: &Parsed) -> Result<(), Failure> {
    let settings = Settings::read(parsed)?;
    session::block_on(async {
        let query = async |client: Client| client.maintenance().status().await;
        let (answers, errors) = query_each(&settings, parsed, "status", query).await?;
        let clusters = answers.iter().map(|(endpoint, status)| (&**endpoint, cluster_of(status.header.as_ref())));
        let cluster_check = check_clusters(clusters);
        settings.printer.print(&Statuses(answers))?;
        cluster_check?;
        if errors.is_empty() {
            return Ok(());
        }
        Err(Failure::silent(EXIT_ERROR).with_detail(explanations(errors.iter().map(explanation))))
    })
}

struct Statuses(Vec<(String, StatusResponse)>);

const STATUS_COLUMNS: [&str; 16] = [
    "endpoint",
    "ID",
    "version",
    "storage version",
    "db size",
    "in use",
    "percentage not in use",
    "quota",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
    "downgrade target version",
    "downgrade enabled",
];

fn status_row((endpoint, status): &(String, StatusResponse)) -> Vec<String> {
    let member = status.header.unwrap_or_default().member_id;
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    let size = |bytes: i64| units::size(u64::try_from(bytes).unwrap_or(0));
    // Without a database size, print 0% not in use. etcdctl divides by zero here.
    let used_percent = (status.db_size_in_use * 100).checked_div(status.db_size).unwrap_or(100);
    vec![
        endpoint.clone(),
        format!("{member:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        size(status.db_size),
        size(status.db_size_in_use),
        format!("{}%", 100 - used_percent),
        size(status.db_size_quota),
        (status.leader == member).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

fn status_json(status: &StatusResponse) -> json::Object {
    let downgrade = status
        .downgrade_info
        .as_ref()
        .map(|info| json::Object::new().truth("enabled", info.enabled).text("targetVersion", &info.target_version));
    with_header(status.header.as_ref())
        .text("version", &status.version)
        .number("dbSize", status.db_size)
        .number("leader", status.leader)
        .number("raftIndex", status.raft_index)
        .number("raftTerm", status.raft_term)
        .number("raftAppliedIndex", status.raft_applied_index)
        .list("errors", status.errors.iter().map(|error| json::text(error)))
        .number("dbSizeInUse", status.db_size_in_use)
        .truth("isLearner", status.is_learner)
        .text("storageVersion", &status.storage_version)
        .number("dbSizeQuota", status.db_size_quota)
        .object("downgradeInfo", downgrade)
}

impl Answer for Statuses {
    fn simple(&self, _: Style, text: &mut Text) {
        self.0.iter().for_each(|status| text.line(status_row(status).join(", ")));
    }

    fn fields(&self, style: Style) -> Option<Text> {
        let mut text = Text::default();
        for (endpoint, status) in &self.0 {
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            text.header_fields(status.header.as_ref(), style);
            text.quoted_field("Version", status.version.as_bytes());
            text.quoted_field("StorageVersion", status.storage_version.as_bytes());
            text.field("DBSize", status.db_size);
            text.field("DBSizeInUse", status.db_size_in_use);
            text.field("DBSizeQuota", status.db_size_quota);
            text.field("Leader", status.leader);
            text.field("IsLearner", status.is_learner);
            text.field("RaftIndex", status.raft_index);
            text.field("RaftAppliedIndex", status.raft_applied_index);
            text.field("Errors", format_args!("[{}]", status.errors.join(" ")));
            text.quoted_field("Endpoint", endpoint.as_bytes());
            text.quoted_field("DowngradeTargetVersion", downgrade.target_version.as_bytes());
            text.field("DowngradeEnabled", downgrade.enabled);
            text.line("");
        }
        Some(text)
    }

    fn json(&self, _: Style) -> Option<String> {
        Some(list_or_null(self.0.iter().map(|(endpoint, status)| {
            json::Object::new().always_text("Endpoint", endpoint).object("Status", Some(status_json(status))).finish()
        })))
    }

    fn table(&self, _: Style) -> Option<String> {
        Some(print::table(&STATUS_COLUMNS, &self.0.iter().map(status_row).collect::<Vec<_>>()))
    }
}

fn hash_kv(parsed: &Parsed) -> Result<(), Failure> {
    let settings = Settings::read(parsed)?;
    let revision = parsed.number(&REV);
    session::block_on(async {
        let hash = async |client: Client| client.maintenance().hash_kv(revision).await;
        let query = async |client: Client| long_call(&settings, &client, Work::Hash, &hash).await;
        let (answers, errors) = query_each(&settings, parsed, "hash", query).await?;
        let clusters = answers.iter().map(|(endpoint, hash)| (&**endpoint, cluster_of(hash.header.as_ref())));
        let cluster_check = check_clusters(clusters);
        settings.printer.print(&Hashes(answers))?;
        cluster_check?;
        let Some(last) = errors.last() else { return Ok(()) };
        Err(failure(EXIT_ERROR, last).with_detail(explanations(errors.iter().map(explanation))))
    })
}

struct Hashes(Vec<(String, HashKvResponse)>);

fn hash_row((endpoint, hash): &(String, HashKvResponse)) -> Vec<String> {
    vec![endpoint.clone(), hash.hash.to_string(), hash.hash_revision.to_string()]
}

impl Answer for Hashes {
    fn simple(&self, _: Style, text: &mut Text) {
        self.0.iter().for_each(|hash| text.line(hash_row(hash).join(", ")));
    }

    fn fields(&self, style: Style) -> Option<Text> {
        let mut text = output::Text::default();
        for (endpoint, hash) in &self.0 {
            text.header_fields(hash.header.as_ref(), style);
            text.quoted_field("Endpoint", endpoint.as_bytes());
            text.field("Hash", hash.hash);
            text.field("HashRevision", hash.hash_revision);
            text.line("");
        }
        Some(text)
    }

    fn json(&self, _: Style) -> Option<String> {
        Some(list_or_null(self.0.iter().map(|(endpoint, hash)| {
            let object = json::Object::new()
                .object("header", hash.header.as_ref().map(header_json))
                .number("hash", hash.hash)
                .number("compact_revision", hash.compact_revision)
                .number("hash_revision", hash.hash_revision);
            json::Object::new().always_text("Endpoint", endpoint).object("HashKV", Some(object)).finish()
        })))
    }

    fn table(&self, _: Style) -> Option<String> {
        let rows: Vec<_> = self.0.iter().map(hash_row).collect();
        Some(print::table(&["endpoint", "hash", "hash_revision"], &rows))
    }
}
