//! `support-bundle`: what the members tell about themselves, in one JSON file for somebody else to read. It must never
//! contain a key, a value, a password or a token. What cannot be had is replaced by the reason, and stops nothing.

use std::path::Path;

use futures_util::future::{join, join_all, join4};
use kvorum_api::GrpcMethod;
use kvorum_api::descriptors::Described;
use kvorum_api::kvorumpb::{ExamineRequest, ExamineResponse, MemberReport, ReportResponse};
use kvorum_base::golang::{io_error_text, printable};
use kvorum_base::urls::without_credentials;
use kvorum_client::response::{Member, StatusResponse};
use kvorum_client::{Client, Error, ErrorKind};
use prost::Message;
use serde_json::{Value, json};

use super::advertised::is_worth_asking;
use super::global::Settings;
use super::line::{Line, Voters};
use super::output::{is_standard_output, print_bytes};
use super::why::asking;
use super::{page, session};
use crate::command::{Action, Command, EXIT_ERROR, EXIT_IO, Failure, Parsed, Word};
use crate::print::write_private_file;

/// The value of a flag of etcd is left out if its name has one of these words. The URL of `--discovery` is a token,
/// too.
const SECRET_WORDS: [&str; 5] = ["password", "token", "secret", "discovery", "archive"];

pub const COMMAND: Command = Command {
    name: "support-bundle",
    operands: "<filename>",
    about: "Save what is needed to investigate a problem, without keys, values or secrets",
    long: "Save the diagnosis, and each member's status, settings, metrics and incidents, in one JSON file. It has no \
        keys, key\nprefixes, values, passwords or tokens; it does name hosts, paths, users and the addresses of \
        clients. It needs no\nquorum, and says why something is missing. etcd gives its status, command line and \
        metrics.\nWith authentication, this needs the role root.\n\nIf no member answers, the file has the reasons, \
        and the exit code is 1.",
    examples: &[("Save a bundle", "kvorumctl support-bundle bundle.json"), ("Print it", "kvorumctl support-bundle -")],
    action: Action::Perform(run),
    ..Command::EMPTY
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let [path] = &parsed.operands[..] else {
        return Err(Failure::usage("support-bundle expects one argument <filename>"));
    };
    let settings = Settings::read(parsed)?;
    settings.config()?;
    let request = ExamineRequest { hides_keys: true, ..ExamineRequest::default() };
    let collect = async { Ok(join(asking::examine(&settings, &request), ask_all(&settings)).await) };
    let (diagnosis, parts) = session::block_on(collect)?;
    let parts = parts?;
    let has_answers = parts.iter().any(Part::is_complete);
    if let Some(refusal) = parts.iter().find_map(Part::refusal).filter(|_| !has_answers) {
        return Err(asking::failure(refusal));
    }
    let mut bundle = json!({
        "created": jiff::Timestamp::now().to_string(),
        "kvorumctl": kvorum_base::KVORUM_VERSION,
        "diagnosis": or_reason(diagnosis.map(|found| diagnosis_json(found, &parts)).map_err(|failure| failure.message)),
        "members": parts.iter().map(Part::json).collect::<Value>(),
    });
    hide_credentials(&mut bundle);
    save(path, format!("{bundle:#}\n").as_bytes())?;
    if has_answers { Ok(()) } else { Err(Failure::new(EXIT_ERROR, "no member gave its status; the file says why")) }
}

fn save(path: &Word, bundle: &[u8]) -> Result<(), Failure> {
    if is_standard_output(path) {
        return print_bytes(bundle);
    }
    write_private_file(Path::new(path.os_text()), bundle)
        .map_err(|error| Failure::new(EXIT_IO, format!("could not write {path}: {}", io_error_text(&error))))?;
    print_bytes(format!("Support bundle saved at {path}\n").as_bytes())
}

/// Asks the endpoints, and then the other members that they list.
async fn ask_all(settings: &Settings) -> Result<Vec<Part>, Failure> {
    let voters = Voters::among_endpoints(settings)?;
    let given = join_all(settings.endpoints.iter().map(|endpoint| Part::ask(settings, endpoint, &voters))).await;
    let mut parts = given.into_iter().collect::<Result<Vec<_>, _>>()?;
    let listed: Vec<Member> = parts.iter().flat_map(Part::listed).cloned().collect();
    let others = listed.iter().filter(|member| parts.iter().all(|part| part.id() != Some(member.id)));
    let mut urls: Vec<&String> = others.flat_map(|member| &member.client_urls).collect();
    urls.retain(|url| is_worth_asking(settings, url));
    urls.sort();
    urls.dedup();
    let further = join_all(urls.into_iter().map(|url| Part::ask(settings, url, &voters))).await;
    parts.extend(further.into_iter().flatten());
    Ok(parts)
}

/// What one endpoint gave, or why there is no connection.
struct Part {
    endpoint: String,
    answers: Result<Answers, String>,
}

struct Answers {
    status: Result<StatusResponse, Error>,
    members: Vec<Member>,
    report: Result<ReportResponse, Error>,
    metrics: Result<String, String>,
    /// Of etcd, which has no report.
    command_line: Option<Vec<String>>,
}

impl Part {
    async fn ask(settings: &Settings, endpoint: &str, voters: &Voters) -> Result<Self, Failure> {
        let for_reports = Line::open(asking::config(settings, endpoint)?, &Voters::default())?;
        let client = Line::open(settings.config_at(&[endpoint.to_owned()])?, voters)?.client;
        let answers = match for_reports.connected().await {
            Ok(()) => Ok(Answers::ask(settings, endpoint, &client, &for_reports.client).await),
            Err(reason) => Err(reason),
        };
        let part = Self { endpoint: endpoint.to_owned(), answers };
        let outcome = if part.is_complete() { "answered" } else { "gave no status" };
        eprintln!("{} {outcome}", printable(&without_credentials(endpoint)));
        Ok(part)
    }

    fn report(&self) -> Option<&ReportResponse> {
        self.answers.as_ref().ok()?.report.as_ref().ok()
    }

    fn id(&self) -> Option<u64> {
        let answers = self.answers.as_ref().ok()?;
        let header = self.report().map_or_else(|| answers.status.as_ref().ok()?.header, |report| report.header);
        Some(header?.member_id)
    }

    fn listed(&self) -> impl Iterator<Item = &Member> {
        let reported = self.report().into_iter().flat_map(|answer| &answer.reports).flat_map(|report| &report.members);
        self.answers.iter().flat_map(|answers| &answers.members).chain(reported)
    }

    fn is_complete(&self) -> bool {
        self.report().is_some() || (self.id().is_some() && self.refusal().is_none())
    }

    fn refusal(&self) -> Option<&Error> {
        let answers = self.answers.as_ref().ok()?;
        answers
            .report
            .as_ref()
            .err()
            .into_iter()
            .chain(answers.status.as_ref().err())
            .find(|error| session::is_refusal(error))
    }

    fn json(&self) -> Value {
        let answers = match &self.answers {
            Ok(answers) => answers,
            Err(reason) => return json!({ "endpoint": self.endpoint, "error": reason }),
        };
        let reports = answers.report.as_ref().map_err(session::error_text);
        json!({
            "endpoint": self.endpoint,
            "name": self.listed().find(|member| Some(member.id) == self.id()).map(|member| &member.name),
            "status": or_reason(answers.status.as_ref().map(json_of).map_err(session::error_text)),
            "memberList": answers.members.iter().map(json_of).collect::<Value>(),
            "settings": self.report().map(|report| &report.settings).or(answers.command_line.as_ref()),
            "reports": or_reason(reports.map(|answer| answer.reports.iter().map(json_of).collect())),
            "metrics": or_reason(answers.metrics.as_ref().map(|page| page.lines().collect()).map_err(String::clone)),
        })
    }
}

impl Answers {
    async fn ask(settings: &Settings, endpoint: &str, client: &Client, for_reports: &Client) -> Self {
        let members = client.cluster().members().serializable().into_future();
        let metrics = page::metrics(settings, endpoint, for_reports);
        let report = for_reports.connection().forward(GrpcMethod::Report.path(), bytes::Bytes::new());
        let (mut status, members, report, metrics) =
            join4(client.maintenance().status(), members, report, metrics).await;
        let mut report = report.map(|bytes| ReportResponse::decode(bytes).unwrap_or_default());
        report.iter_mut().flat_map(|answer| &mut answer.reports).for_each(MemberReport::hide_keys);
        let lacks_reports = report.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unimplemented);
        // Kvorum's errors name the largest prefixes, and its report has the alarms too.
        let is_etcd = metrics.as_ref().is_ok_and(|page| page::samples(page, "go_goroutines").next().is_some());
        if !(lacks_reports && is_etcd) {
            status.iter_mut().for_each(|status| status.errors.clear());
        }
        let command_line = if lacks_reports { command_line(settings, endpoint).await } else { None };
        let members = members.map(|list| list.members).unwrap_or_default();
        Self { status, members, report, metrics, command_line }
    }
}

async fn command_line(settings: &Settings, endpoint: &str) -> Option<Vec<String>> {
    let mut variables: Value = serde_json::from_str(&page::body(settings, endpoint, "/debug/vars").await.ok()?).ok()?;
    serde_json::from_value(variables.get_mut("cmdline")?.take()).ok().map(without_secrets)
}

fn without_secrets(mut arguments: Vec<String>) -> Vec<String> {
    let mut follows_secret = false;
    for argument in &mut arguments {
        let (name, value) = argument.split_once('=').map_or((&**argument, None), |(name, value)| (name, Some(value)));
        let is_secret = name.starts_with('-') && SECRET_WORDS.iter().any(|word| name.contains(word));
        // A switch with such a name is followed by another flag, which is hidden too, and may need its own value
        // hidden.
        if std::mem::replace(&mut follows_secret, is_secret && value.is_none()) {
            "***".clone_into(argument);
        } else if is_secret && value.is_some() {
            *argument = format!("{name}=***");
        }
    }
    arguments
}

/// A member that reports no settings may ignore `hides_keys`, so only the causes of its findings are kept. The tool's
/// own findings have no header.
fn diagnosis_json(mut diagnosis: ExamineResponse, parts: &[Part]) -> Value {
    let hides_keys = |id| {
        parts.iter().any(|part| part.id() == Some(id) && part.report().is_some_and(|own| !own.settings.is_empty()))
    };
    if diagnosis.header.is_some_and(|header| !hides_keys(header.member_id)) {
        for finding in &mut diagnosis.findings {
            finding.summary.clear();
            finding.advice.clear();
        }
        diagnosis.slow_requests.clear();
    }
    json_of(&diagnosis)
}

fn json_of(message: &(impl Message + Described)) -> Value {
    serde_json::from_str(&kvorum_gateway::json_of(message)).expect("the gateway writes JSON")
}

fn or_reason(part: Result<Value, String>) -> Value {
    part.unwrap_or_else(|reason| json!({ "error": reason }))
}

/// URLs are in lists of members, in errors and in sentences.
fn hide_credentials(value: &mut Value) {
    match value {
        Value::String(text) => *text = without_queries(&without_credentials(text)),
        Value::Array(items) => items.iter_mut().for_each(hide_credentials),
        Value::Object(fields) => fields.values_mut().for_each(hide_credentials),
        _ => {}
    }
}

/// The query of a URL may hold a token.
fn without_queries(text: &str) -> String {
    let is_end = |character: char| character.is_whitespace() || "\",".contains(character);
    let shorten = |word: &str| match word.split_once('?') {
        Some((url, query)) if url.contains("://") => format!("{url}?***{}", query.matches(is_end).collect::<String>()),
        _ => word.to_owned(),
    };
    text.split_inclusive(is_end).map(shorten).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_line_loses_its_secrets() {
        let line = "etcd --name a --discovery-password -x -initial-cluster-token=x --discovery-insecure-transport \
                    --discovery-user u:x --max-wals=3";
        let shown = without_secrets(line.split(' ').map(str::to_owned).collect()).join(" ");
        let expected = "etcd --name a --discovery-password *** -initial-cluster-token=*** \
            --discovery-insecure-transport *** *** --max-wals=3";
        assert_eq!(shown, expected);
    }

    #[test]
    fn urls_lose_their_credentials_wherever_they_are() {
        let mut bundle =
            json!({ "a": ["m1=http://u:x@a:1,m2=https://u:x,@y@b:2", { "b": "No answer from u:x@c:3." }] });
        hide_credentials(&mut bundle);
        assert_eq!(
            bundle,
            json!({ "a": ["m1=http://***@a:1,m2=https://***@b:2", { "b": "No answer from ***@c:3." }] })
        );
    }

    #[test]
    fn urls_lose_their_queries() {
        let mut bundle = json!(["urls=[\"http://a:1?token=x\",\"http://b:2\"]", "Is it http://c:3/?x=y&z, or? No."]);
        hide_credentials(&mut bundle);
        assert_eq!(bundle, json!(["urls=[\"http://a:1?***\",\"http://b:2\"]", "Is it http://c:3/?***, or? No."]));
    }

    #[test]
    fn sentences_of_a_member_that_may_name_keys_are_left_out() {
        let finding = kvorum_api::kvorumpb::Finding {
            cause: "huge-delete".to_owned(),
            summary: "planted".to_owned(),
            ..Default::default()
        };
        let diagnosis =
            ExamineResponse { header: Some(Default::default()), findings: vec![finding], ..Default::default() };
        let shown = diagnosis_json(diagnosis, &[]).to_string();
        assert!(shown.contains("huge-delete") && !shown.contains("planted"), "{shown}");
    }
}
