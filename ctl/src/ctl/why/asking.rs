//! Gets one diagnosis from all members that this machine can reach, whichever of them the endpoints name and in
//! whichever order. Each endpoint has a client of its own: a member that is silent must not hold up the others.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures_util::future::{join, join_all};
use kvorum_api::kvorumpb::{ExamineRequest, ExamineResponse, MemberReport, SilentEndpoint};
use kvorum_api::{Cause, Code, EtcdError};
use kvorum_base::quotation::first_sentence;
use kvorum_base::urls::Scheme;
use kvorum_client::diagnostics::{Finding, MemberView, Severity, Survey, Unanswered};
use kvorum_client::transport::Http2;
use kvorum_client::{Client, Connection, Diagnostics, Error, ErrorKind, Transport as _};
use kvorum_net::failure::{ConnectionFailure, FailureKind};

use super::outside::{self, Ports};
use super::separate::{self, Comparison};
use super::unexamined;
use crate::command::{EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, Failure};
use crate::ctl::advertised::{is_local, is_on_this_machine, is_same, is_worth_asking, url_of, wants_tls};
use crate::ctl::global::{Settings, with_host};
use crate::ctl::line::{Line, Voters};
use crate::ctl::session::{self, is_refusal};

/// How long a port may take to accept a connection. A lost packet is sent again after a second.
const PORT_TIME_MAX: Duration = Duration::from_secs(2);

const SILENT: &str = "no answer in time, although the port accepts connections";

/// How long a member that stops or starts may answer at only one of its ports.
const RESTART_TIME: Duration = Duration::from_secs(1);

/// A client URL is blamed only if it fails twice. `request` has the options for the member that makes the diagnosis.
pub async fn examine(settings: &Settings, request: &ExamineRequest) -> Result<ExamineResponse, Failure> {
    let first = examine_once(settings, request).await?;
    let is_about_url = |finding: &Finding| Cause::of(finding) == Some(Cause::WrongClientUrl);
    if !first.findings.iter().any(is_about_url) {
        return Ok(first);
    }
    tokio::time::sleep(RESTART_TIME).await;
    let mut second = examine_once(settings, request).await?;
    let was_found = |id: u64| first.findings.iter().any(|finding| is_about_url(finding) && finding.member_id == id);
    second.findings.retain(|finding| !is_about_url(finding) || was_found(finding.member_id));
    Ok(second)
}

async fn examine_once(settings: &Settings, request: &ExamineRequest) -> Result<ExamineResponse, Failure> {
    // Reports what is wrong with the flags.
    settings.config()?;
    let mut asking = Asking { settings, survey: Survey::default(), transports: HashMap::new(), ports: Ports::new() };
    let endpoints = settings.endpoints.iter().map(|endpoint| asking.connect(endpoint)).collect::<Result<_, _>>()?;
    let unanswered = asking.survey.ask(endpoints).await;
    let compared = asking.to_compare(&unanswered);
    let (answer, comparison) = join(diagnose(asking, unanswered, request), separate::compare(&compared)).await;
    match (answer, comparison) {
        (Ok(mut answer), Comparison::Incomplete) => {
            answer.not_checked.push("whether all endpoints are one cluster".to_owned());
            Ok(answer)
        }
        (answer, Comparison::Separate(finding)) => {
            let mut answer = answer.unwrap_or_else(|failure| ExamineResponse {
                summary: "Only the endpoints were compared.".to_owned(),
                not_checked: vec![format!("everything inside the clusters: {}", failure.message)],
                ..ExamineResponse::default()
            });
            if answer.findings.iter().all(|known| known.cause != finding.cause) {
                let present = &answer.findings[..super::present_findings(&answer)];
                let place = present.partition_point(|known| known.severity() > finding.severity());
                answer.findings.insert(place, finding);
            }
            Ok(answer)
        }
        (answer, _) => answer,
    }
}

async fn diagnose(
    mut asking: Asking<'_>,
    unanswered: Vec<Unanswered>,
    request: &ExamineRequest,
) -> Result<ExamineResponse, Failure> {
    let settings = asking.settings;
    if asking.survey.examiner().is_none() {
        asking.ask_beyond_etcd(&unanswered).await;
    }
    let silent_endpoints = unanswered.iter().map(|silent| asking.describe(silent, false)).collect();
    let request = ExamineRequest { silent_endpoints, tries_client_urls: true, ..request.clone() };
    let (answer, ports) = join(asking.survey.examine(request.clone()), asking.try_ports(&unanswered)).await;
    asking.ports = ports;
    let answer = match answer {
        Some(Err(error)) if !is_refusal(&error) && asking.ask_listed().await => {
            asking.survey.examine(request.clone()).await
        }
        answer => answer,
    };
    let mut answer = match answer {
        None => return asking.without_reports(&unanswered),
        Some(Err(error)) if is_refusal(&error) => return Err(failure(&error)),
        Some(Err(error)) => return Ok(unexamined::diagnosis(&asking.survey.reports(), error.text())),
        Some(Ok(answer)) => complete(&mut asking, answer, request, &unanswered).await,
    };
    let is_given = |url: &str| settings.endpoints.iter().any(|endpoint| is_same(endpoint, url));
    outside::add_client_urls(&mut answer, &asking.ports, is_given);
    Ok(answer)
}

/// Looks for the members that the first answer lacks, and examines again if that, or the ports, told anything new.
async fn complete(
    asking: &mut Asking<'_>,
    answer: ExamineResponse,
    mut request: ExamineRequest,
    unanswered: &[Unanswered],
) -> ExamineResponse {
    let settings = asking.settings;
    let missing: Vec<&MemberView> =
        answer.members.iter().filter(|member| !member.unavailable.is_empty() && !member.has_no_diagnostics).collect();
    if missing.is_empty() {
        let is_blamed = |finding: &Finding| {
            Cause::of(finding) == Some(Cause::UnreachableEndpoint) && finding.severity() == Severity::Notice
        };
        if !answer.findings.iter().any(is_blamed) {
            return answer;
        }
        // On a busy machine, an endpoint may only have been slower than the others.
        let open = unanswered.iter().filter(|silent| !matches!(asking.ports.get(&silent.endpoint), Some(Err(_))));
        let connections = open.map(|silent| asking.transports[&silent.endpoint].ready());
        drop(tokio::time::timeout(settings.dial_timeout, join_all(connections)).await);
        request.silent_endpoints = unanswered.iter().map(|silent| asking.describe(silent, false)).collect();
        return asking.survey.examine(request).await.and_then(Result::ok).unwrap_or(answer);
    }

    let advertised: Vec<&String> = missing.iter().flat_map(|member| &member.client_urls).collect();
    let has_one_owner =
        |url: &&String| answer.members.iter().filter(|member| member.client_urls.contains(url)).count() == 1;
    let advertised: Vec<&String> =
        advertised.into_iter().filter(|url| has_one_owner(url) && is_worth_asking(settings, url)).collect();
    // An endpoint that is no member's own may be a gateway or a load balancer, which gives each connection to another
    // member.
    let is_shared = |endpoint: &&String| {
        let owners = answer.members.iter().filter(|member| member.client_urls.iter().any(|url| is_same(endpoint, url)));
        owners.count() != 1 && unanswered.iter().all(|silent| silent.endpoint != **endpoint)
    };
    let shared = settings.endpoints.iter().filter(is_shared).flat_map(|shared| vec![shared; answer.members.len()]);
    let further =
        shared.chain(advertised.iter().copied()).filter_map(|endpoint| asking.connect(endpoint).ok()).collect();
    let known = asking.survey.reports().len();
    let mut at_advertised = asking.survey.ask(further).await;
    at_advertised.retain(|silent| advertised.contains(&&silent.endpoint));
    let given = unanswered.iter().map(|silent| asking.describe(silent, false));
    let silent: Vec<_> = given.chain(at_advertised.iter().map(|silent| asking.describe(silent, true))).collect();
    // A client port tells whether a process has ended or is paused. Without a majority, any reason matters.
    let has_no_leader = answer.findings.iter().any(|finding| Cause::of(finding) == Some(Cause::NoLeader));
    let matters = |one: &&SilentEndpoint| {
        has_no_leader || matches!(one.kind(), FailureKind::Refused | FailureKind::Silent | FailureKind::Starting)
    };
    let has_news = silent.iter().filter(matters).any(|one| !request.silent_endpoints.contains(one));
    if asking.survey.reports().len() == known && !has_news {
        return answer;
    }
    request.silent_endpoints = silent;
    asking.survey.examine(request).await.and_then(Result::ok).unwrap_or(answer)
}

struct Asking<'a> {
    settings: &'a Settings,
    survey: Survey,
    /// They know why an endpoint is not connected.
    transports: HashMap<String, Http2>,
    ports: Ports,
}

impl<'a> Asking<'a> {
    /// Clients for the endpoints that answer. None of them if the reports settle that these are one cluster: each
    /// endpoint gave one with its own ids, and no term has two leaders.
    fn to_compare(&self, unanswered: &[Unanswered]) -> Vec<(&'a str, Client)> {
        let is_silent = |endpoint: &String| unanswered.iter().any(|one| one.endpoint == *endpoint && !runs_etcd(one));
        let answering: BTreeSet<&String> = self.settings.endpoints.iter().filter(|one| !is_silent(one)).collect();
        let reports = self.survey.reports();
        let leader_of = |report: &MemberReport| Some((report.term, report.activity.as_ref()?.leader));
        let leaders: Vec<_> = reports.iter().filter_map(leader_of).filter(|(_, leader)| *leader != 0).collect();
        let is_settled = answering.iter().all(|endpoint| reports.iter().any(|report| report.endpoint == **endpoint))
            && leaders.iter().all(|one| leaders.iter().all(|other| one.0 != other.0 || one == other));
        if is_settled || answering.len() < 2 {
            return Vec::new();
        }
        answering.into_iter().filter_map(|endpoint| Some((&**endpoint, self.logging_in(endpoint)?))).collect()
    }

    fn logging_in(&self, endpoint: &str) -> Option<Client> {
        let config = self.settings.config_at(&[endpoint.to_owned()]).ok()?;
        Some(Line::open(config, &Voters::among_endpoints(self.settings).ok()?).ok()?.client)
    }

    fn connect(&mut self, endpoint: &str) -> Result<(String, Diagnostics), Failure> {
        let config = config(self.settings, endpoint)?;
        let transport = Http2::start(&config).map_err(|error| session::failure(EXIT_BAD_ARGUMENTS, &error))?;
        self.transports.insert(endpoint.to_owned(), transport.clone());
        Ok((endpoint.to_owned(), Diagnostics::new(&Connection::over(transport, config))))
    }

    fn describe(&self, silent: &Unanswered, is_advertised: bool) -> SilentEndpoint {
        let transport = &self.transports[&silent.endpoint];
        let is_connected = futures_util::FutureExt::now_or_never(transport.ready()).is_some_and(|ready| ready.is_ok());
        let timed_out = || ConnectionFailure::new(FailureKind::TimedOut, "no answer in time");
        let failure = match &silent.error {
            Some(error) if error.kind() == ErrorKind::Unimplemented => {
                ConnectionFailure::new(FailureKind::Protocol, "it runs etcd")
            }
            Some(error) if error.code() == Code::OutOfRange => {
                ConnectionFailure::new(FailureKind::Starting, first_sentence(error.text()))
            }
            Some(error) if is_connected => ConnectionFailure::new(FailureKind::Broken, session::error_text(error)),
            _ if is_connected => timed_out(),
            _ => definite_failure(transport).unwrap_or_else(|| match self.ports.get(&silent.endpoint) {
                Some(Ok(())) => ConnectionFailure::new(FailureKind::Silent, SILENT),
                Some(Err(failure)) => failure.clone(),
                None => timed_out(),
            }),
        };
        let endpoint = with_host(&silent.endpoint);
        SilentEndpoint { endpoint, kind: failure.kind.into(), reason: failure.text, is_advertised, is_connected }
    }

    /// Tries the endpoints that gave no report, and the advertised URLs. No credentials are sent: a URL may be wrong.
    async fn try_ports(&self, unanswered: &[Unanswered]) -> Ports {
        let reports = self.survey.reports();
        let newest = reports.iter().max_by_key(|report| report.activity.as_ref().map(|own| own.applied_index));
        let advertised: Vec<&String> =
            newest.iter().flat_map(|report| &report.members).flat_map(|one| &one.client_urls).collect();
        // Behind a proxy, the tool's certificates may not be meant for the members.
        let is_direct = advertised.iter().any(|url| has_known_address(&reports, url));
        let all = advertised.iter().copied().chain(unanswered.iter().map(|silent| &silent.endpoint));
        let tried = all.map(async |url| Some((url.clone(), self.try_url(url, &reports, is_direct).await?)));
        join_all(tried).await.into_iter().flatten().collect()
    }

    /// `None` if the URL cannot be tried from here.
    async fn try_url(
        &self,
        text: &str,
        reports: &[MemberReport],
        is_direct: bool,
    ) -> Option<Result<(), ConnectionFailure>> {
        let settings = self.settings;
        let url = url_of(text).filter(|url| !is_local(url) || is_on_this_machine(settings))?;
        if reports.iter().any(|report| is_same(&report.endpoint, text)) {
            return Some(Ok(()));
        }
        let result = outside::try_port(&url, PORT_TIME_MAX).await?;
        let may_shake_hands = is_direct
            && (is_worth_asking(settings, text) || has_known_address(reports, text))
            && (url.scheme() == Scheme::Http || wants_tls(settings));
        Some(if result.is_ok() && may_shake_hands { self.try_handshake(text).await } else { result })
    }

    /// Fails only with a definite error.
    async fn try_handshake(&self, url: &str) -> Result<(), ConnectionFailure> {
        let config = config(self.settings, url).map(|config| config.backoff(PORT_TIME_MAX * 2, PORT_TIME_MAX * 2));
        let Some(transport) = config.ok().and_then(|config| Http2::start(&config).ok()) else { return Ok(()) };
        let is_ready = tokio::time::timeout(PORT_TIME_MAX, transport.ready()).await.is_ok();
        definite_failure(&transport).filter(|_| !is_ready).map_or(Ok(()), Err)
    }

    /// Asks the other members that the reports list. Returns whether one of them answered.
    async fn ask_listed(&mut self) -> bool {
        let settings = self.settings;
        let reports = self.survey.reports();
        let urls = reports.iter().take(1).flat_map(|report| &report.members).flat_map(|member| &member.client_urls);
        let further =
            urls.filter(|url| is_worth_asking(settings, url)).filter_map(|url| self.connect(url).ok()).collect();
        self.survey.ask(further).await;
        self.survey.reports().len() > reports.len()
    }

    /// A member of etcd knows the others, and one of them may run Kvorum.
    async fn ask_beyond_etcd(&mut self, unanswered: &[Unanswered]) {
        let mut of_etcd = unanswered.iter().filter(|one| runs_etcd(one));
        let Some(client) = of_etcd.find_map(|one| self.logging_in(&one.endpoint)) else { return };
        let Ok(list) = client.cluster().members().serializable().await else { return };
        let urls = list.members.iter().flat_map(|member| &member.client_urls);
        let settings = self.settings;
        let further =
            urls.filter(|url| is_worth_asking(settings, url)).filter_map(|url| self.connect(url).ok()).collect();
        self.survey.ask(further).await;
    }

    /// The diagnosis if no endpoint gave a report.
    fn without_reports(&self, unanswered: &[Unanswered]) -> Result<ExamineResponse, Failure> {
        let mut errors = unanswered.iter().filter_map(|silent| silent.error.as_ref());
        if let Some(refusal) = errors.find(|error| is_refusal(error) || error.kind() == ErrorKind::Unimplemented) {
            return Err(failure(refusal));
        }
        Ok(outside::without_reports(&unanswered.iter().map(|silent| self.describe(silent, false)).collect::<Vec<_>>()))
    }
}

pub fn config(settings: &Settings, endpoint: &str) -> Result<kvorum_client::Config, Failure> {
    Ok(settings.config_without_login(endpoint)?.for_diagnosis())
}

fn runs_etcd(silent: &Unanswered) -> bool {
    silent.error.as_ref().is_some_and(|error| error.kind() == ErrorKind::Unimplemented)
}

/// Why the only endpoint of a transport is not connected, unless it is merely slow.
fn definite_failure(transport: &Http2) -> Option<ConnectionFailure> {
    transport.failure().filter(|failure| failure.kind != FailureKind::TimedOut)
}

/// Whether a report came from the host and port of this URL.
fn has_known_address(reports: &[MemberReport], url: &str) -> bool {
    let address = |text: &str| url_of(text).map(|url| url.host_port());
    reports.iter().any(|report| address(&report.endpoint) == address(url))
}

pub fn failure(error: &Error) -> Failure {
    if error.is(EtcdError::AuthFailed) {
        session::failure(EXIT_BAD_CONNECTION, error)
    } else if error.is(EtcdError::PermissionDenied) {
        super::failure(error).with_detail("the diagnosis names keys and users, so it needs a user with the role root")
    } else {
        super::failure(error)
    }
}
