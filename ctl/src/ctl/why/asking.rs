//! Gets one diagnosis from all members that this machine can reach, whichever of them the endpoints name and in whichever
//! order. Each endpoint has a client of its own: a login at a member without a leader must not hold up the others.

use std::collections::HashMap;
use std::net::IpAddr;

use futures_util::future::join_all;
use kvorum_api::kvorumpb::{ExamineRequest, SilentEndpoint};
use kvorum_base::urls::{Scheme, Url};
use kvorum_client::diagnostics::{
    DiagnoseResponse, ExamineResponse, Finding, MemberView, Severity, Survey, Unanswered,
};
use kvorum_client::transport::Http2;
use kvorum_client::{Connection, Diagnostics, Error, ErrorKind, Transport as _};

use crate::command::{EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, EXIT_ERROR, Failure};
use crate::ctl::global::{Settings, with_host};
use crate::ctl::session;

/// The client library's words for an endpoint without a failed connection.
const CONNECTING: &str = "connecting";
const CONNECTED: &str = "cluster ";

pub async fn examine(settings: &Settings) -> Result<ExamineResponse, Failure> {
    // Reports what is wrong with the flags.
    settings.config()?;
    let mut asking = Asking { settings, survey: Survey::default(), transports: HashMap::new() };
    let endpoints = settings.endpoints.iter().map(|endpoint| asking.connect(endpoint)).collect::<Result<_, _>>()?;
    let unanswered = asking.survey.ask(endpoints).await;
    let mut request = ExamineRequest::default();
    request.silent_endpoints.extend(unanswered.iter().map(|silent| asking.describe(silent, false)));
    let Some(answer) = asking.survey.examine(request.clone()).await else { return ask_older(unanswered).await };
    let answer = answer.map_err(|error| failure(&error))?;
    let missing: Vec<&MemberView> =
        answer.members.iter().filter(|member| !member.unavailable.is_empty() && !member.has_no_diagnostics).collect();
    if missing.is_empty() {
        let is_blamed =
            |finding: &Finding| finding.cause == "unreachable-endpoint" && finding.severity() == Severity::Notice;
        if !answer.findings.iter().any(is_blamed) {
            return Ok(answer);
        }
        // On a busy machine, an endpoint may only have been slower than the others.
        let connections = unanswered.iter().map(|silent| asking.transports[&silent.endpoint].ready());
        drop(tokio::time::timeout(settings.dial_timeout, join_all(connections)).await);
        request.silent_endpoints = unanswered.iter().map(|silent| asking.describe(silent, false)).collect();
        return Ok(asking.survey.examine(request).await.and_then(Result::ok).unwrap_or(answer));
    }

    let advertised: Vec<&String> = missing.iter().flat_map(|member| &member.client_urls).collect();
    let advertised: Vec<&String> =
        advertised.into_iter().filter(|url| is_worth_asking(settings, url, &answer)).collect();
    // An endpoint that is no member's own may be a gateway or a load balancer, which gives each connection to another member.
    let is_shared = |endpoint: &&String| {
        let owners = answer.members.iter().filter(|member| member.client_urls.iter().any(|url| is_same(endpoint, url)));
        owners.count() != 1 && unanswered.iter().all(|silent| silent.endpoint != **endpoint)
    };
    let shared = settings.endpoints.iter().filter(is_shared).flat_map(|shared| vec![shared; answer.members.len()]);
    let further =
        shared.chain(advertised.iter().copied()).filter_map(|endpoint| asking.connect(endpoint).ok()).collect();
    let known = asking.survey.reports().len();
    let mut unanswered = asking.survey.ask(further).await;
    unanswered.retain(|silent| advertised.contains(&&silent.endpoint));
    // Without a majority, it also matters why the others do not answer.
    let has_no_leader = answer.findings.iter().any(|finding| finding.cause == "no-leader");
    if asking.survey.reports().len() == known && (unanswered.is_empty() || !has_no_leader) {
        return Ok(answer);
    }
    request.silent_endpoints.extend(unanswered.iter().map(|silent| asking.describe(silent, true)));
    Ok(asking.survey.examine(request).await.and_then(Result::ok).unwrap_or(answer))
}

struct Asking<'a> {
    settings: &'a Settings,
    survey: Survey,
    /// They know why an endpoint is not connected.
    transports: HashMap<String, Http2>,
}

impl Asking<'_> {
    fn connect(&mut self, endpoint: &str) -> Result<(String, Diagnostics), Failure> {
        let config = self.settings.config_at(&[endpoint.to_owned()])?;
        let transport = Http2::start(&config).map_err(|error| session::failure(EXIT_BAD_ARGUMENTS, &error))?;
        self.transports.insert(endpoint.to_owned(), transport.clone());
        Ok((endpoint.to_owned(), Diagnostics::new(&Connection::over(transport, config))))
    }

    fn describe(&self, silent: &Unanswered, is_advertised: bool) -> SilentEndpoint {
        let transport = &self.transports[&silent.endpoint];
        let trouble = transport.trouble();
        let trouble = trouble.split_once(": ").map_or(&*trouble, |(_, trouble)| trouble);
        let is_connected = futures_util::FutureExt::now_or_never(transport.ready()).is_some_and(|ready| ready.is_ok());
        let reason = match &silent.error {
            Some(error) if error.kind() == ErrorKind::Unimplemented => {
                "it runs etcd, or an older version of Kvorum".to_owned()
            }
            Some(error) if is_connected => session::error_text(error),
            _ if is_connected && self.settings.logs_in() => "no answer in time; a login needs a leader".to_owned(),
            _ if is_connected || trouble == CONNECTING || trouble.starts_with(CONNECTED) => {
                "no answer in time".to_owned()
            }
            _ => trouble.to_owned(),
        };
        SilentEndpoint { endpoint: with_host(&silent.endpoint), reason, is_advertised, is_connected }
    }
}

/// Whether an advertised URL leads to its member from here, and may be given the credentials.
fn is_worth_asking(settings: &Settings, text: &str, answer: &ExamineResponse) -> bool {
    let Ok(url) = Url::parse(text) else { return false };
    let is_secure = |endpoint: &String| endpoint.to_ascii_lowercase().starts_with("https://");
    let wants_tls = settings.tls.is_for_all() || settings.endpoints.iter().any(is_secure);
    let is_on_this_machine = |endpoint: &String| {
        let url =
            if endpoint.contains("://") { with_host(endpoint) } else { format!("http://{}", with_host(endpoint)) };
        Url::parse(&url).is_ok_and(|url| is_local(&url))
    };
    let owners = answer.members.iter().filter(|member| member.client_urls.iter().any(|own| own == text));
    (url.scheme() == Scheme::Https || (url.scheme() == Scheme::Http && !wants_tls))
        && (!is_local(&url) || settings.endpoints.iter().any(is_on_this_machine))
        && owners.count() == 1
        && !settings.endpoints.iter().any(|endpoint| is_same(endpoint, text))
}

fn is_local(url: &Url) -> bool {
    let is_local = |address: IpAddr| address.is_loopback() || address.is_unspecified();
    url.host() == "localhost" || url.host().parse().is_ok_and(is_local)
}

/// An endpoint may lack the scheme.
fn is_same(endpoint: &str, url: &str) -> bool {
    url == endpoint || url.split_once("://").is_some_and(|(_, address)| address == endpoint)
}

/// No endpoint gave a report. Members of older versions diagnose the cluster as they see it; the one that finds the least
/// is not cut off.
async fn ask_older(unanswered: Vec<Unanswered>) -> Result<ExamineResponse, Failure> {
    let is_older = |silent: &&Unanswered| silent.error.as_ref().is_some_and(|e| e.kind() == ErrorKind::Unimplemented);
    let answers = join_all(unanswered.iter().filter(is_older).map(|older| older.diagnostics.diagnose())).await;
    let worst = |answer: &&DiagnoseResponse| answer.findings.iter().map(Finding::severity).max();
    if let Some(answer) = answers.iter().flatten().min_by_key(worst) {
        let DiagnoseResponse { header, findings, summary, slow_requests } = answer.clone();
        let not_checked =
            vec!["who reaches and follows whom: the members that answered run an older version".to_owned()];
        return Ok(ExamineResponse { header, findings, summary, slow_requests, not_checked, ..Default::default() });
    }
    let mut errors: Vec<&Error> = answers.iter().filter_map(|answer| answer.as_ref().err()).collect();
    errors.extend(unanswered.iter().filter_map(|silent| silent.error.as_ref()));
    // The refusal of a member says more than the silence of another one.
    match errors.iter().find(|error| error.kind() != ErrorKind::DeadlineExceeded) {
        Some(refusal) => Err(failure(refusal)),
        None => {
            let detail = session::explanations(errors.iter().map(|error| session::explanation(error)));
            let none = || Failure::new(EXIT_ERROR, "no member gave a report");
            Err(errors.first().map_or_else(none, |error| failure(error).with_detail(detail)))
        }
    }
}

fn failure(error: &Error) -> Failure {
    let is_login = ["login: ", "the login "].iter().any(|words| error.text().starts_with(words));
    if is_login { session::failure(EXIT_BAD_CONNECTION, error) } else { super::failure(error) }
}
