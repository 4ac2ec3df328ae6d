//! Asks the programs for their flags, variables, routes and metrics, and compares the answers with the list of the last
//! release. A line of a list is a subject, a colon, and what the subject offers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_api::descriptors::{Fields, Kind, METHODS};
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::{AlarmRequest, AlarmType};
use kvorum_interop::http::{get, post};
use kvorum_interop::releases::Release;
use kvorum_testkit::process::{Member, Proxy, start_together};
use kvorum_testkit::wait::eventually;
use kvorum_testkit::{ports, tools};

/// The name of a release whose list is to be written.
const RECORD: &str = "KVORUM_RECORD_RELEASE";

/// Pages to ask every port for. A server cannot list its own.
const PAGES: &str = "/console /console/ /debug/pprof/ /debug/pprof/cmdline /debug/pprof/symbol /debug/vars /health \
    /livez /livez/serializable_read /metrics /proxy/health /proxy/metrics /readyz /readyz/data_corruption \
    /readyz/linearizable_read /readyz/non_learner /readyz/serializable_read /version";

/// Subjects, each with one thing that it offers.
type Offers = BTreeSet<(String, String)>;

#[test]
fn everything_that_the_last_release_offered_is_still_offered() {
    let mut offers = Offers::new();
    for (name, program) in
        [("kvorum", tools::kvorum()), ("kvorumctl", tools::kvorumctl()), ("kvorumutl", tools::kvorumutl())]
    {
        add_command(&mut offers, &program, name);
    }
    add_servers(&mut offers);
    for method in METHODS.iter().filter(|method| method.path.starts_with("/kvorumpb.")) {
        add_fields(&mut offers, &format!("{} request", method.path), method.request);
        add_fields(&mut offers, &format!("{} response", method.path), method.response);
    }

    if let Ok(release) = std::env::var(RECORD) {
        let file = file_of(&release);
        assert!(!file.exists(), "{} exists, and the list of a release is never changed", file.display());
        fs::write(file, list(&offers)).expect("the list is written");
    }
    let missing = list(&(&of_last_release() - &offers));
    assert!(missing.is_empty(), "the last release offered this, so it must stay (see VERSIONS.md):\n{missing}");
}

pub fn of_last_release() -> Offers {
    let mut offers = Offers::new();
    for line in fs::read_to_string(file_of(&Release::previous().commit)).expect("the release has a list").lines() {
        let (subject, items) = line.split_once(": ").expect("a subject and its items");
        items.split(' ').for_each(|item| add(&mut offers, subject, item));
    }
    assert!(!offers.is_empty(), "the list is empty");
    offers
}

fn file_of(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("lists/{release}.txt"))
}

fn list(offers: &Offers) -> String {
    let mut subjects = BTreeMap::<_, Vec<&str>>::new();
    offers.iter().for_each(|(subject, item)| subjects.entry(subject).or_default().push(item));
    let lines =
        subjects.iter().flat_map(|(subject, items)| items.chunks(6).map(move |items| (subject, items.join(" "))));
    lines.map(|(subject, items)| format!("{subject}: {items}\n")).collect()
}

fn add(offers: &mut Offers, subject: &str, item: &str) {
    offers.insert((subject.to_owned(), item.to_owned()));
}

/// Adds the flags and subcommands in the help of a command, and those of its subcommands. A flag ends with `=` if the
/// help names the type of its value.
fn add_command(offers: &mut Offers, program: &Path, command: &str) {
    let help = (command != "kvorumctl options").then_some("--help");
    let output = Command::new(program).args(command.split(' ').skip(1)).args(help).env_clear().output();
    let output = output.expect("the program starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let is_name =
        |word: &str| word.starts_with(char::is_lowercase) && word.chars().all(|c| c.is_lowercase() || c == '-');
    for line in text.lines().filter_map(|line| line.strip_prefix("  ")) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["kvorum", "--version" | "--check" | "demo-cluster", ..] if command == "kvorum" => {
                add(offers, command, words[1])
            }
            ["kvorum", name, "start"] if command == "kvorum" => {
                add_command(offers, program, &format!("kvorum {name} start"))
            }
            [flag, ..] if command == "kvorum" && line.starts_with("--") => add(offers, command, flag),
            [flag, ..] if command != "kvorum" && flag.starts_with('-') && !line.starts_with("     ") => {
                // `-w, --write-out string`, and the description after several spaces.
                let words: Vec<&str> = line.trim_start().split("  ").next().unwrap_or_default().split(' ').collect();
                let flags: Vec<&&str> = words.iter().take_while(|word| word.starts_with('-')).collect();
                let value = if flags.len() < words.len() { "=" } else { "" };
                flags.iter().for_each(|flag| add(offers, command, &format!("{}{value}", flag.trim_end_matches(','))));
            }
            [name, text_begin, ..]
                if text.contains("[command]") && is_name(name) && text_begin.starts_with(char::is_uppercase) =>
            {
                add(offers, command, name);
                if name != "help" {
                    add_command(offers, program, &format!("{command} {name}"));
                }
            }
            _ => {}
        }
    }
}

/// Adds the variables, routes and metrics of members and a proxy.
fn add_servers(offers: &mut Offers) {
    let (server, metrics_url) = (tools::kvorum(), ports::free_url());
    let [mut first, mut second] = [(); 2].map(|()| Member::prepare(&server, &[]));
    (first.name, second.name) = ("first".to_owned(), "second".to_owned());
    // One rule makes the names of variables from those of flags, so one variable stands for all.
    first.set_environment(vec![("ETCD_LISTEN_METRICS_URLS".to_owned(), metrics_url.clone().into())]);
    start_together(&mut [&mut first, &mut second]).expect("the members start");
    add_pages(offers, "port of $ETCD_LISTEN_METRICS_URLS", &metrics_url);
    let url = first.url();
    for prefix in ["ETCDCTL", "KVORUMCTL"] {
        let mut get = Command::new(tools::kvorumctl());
        get.args(["get", "a", "--endpoints", url]).env_clear().env(format!("{prefix}_WRITE_OUT"), "json");
        if tools::run(&mut get).expect("the member answers").starts_with('{') {
            add(offers, "kvorumctl", &format!("${prefix}_WRITE_OUT"));
        }
    }
    // A route of the gateway refuses GET with 501, and executes nothing.
    for path in kvorum_gateway::routes::paths().chain(["/v3beta/kv/range".to_owned(), "/v3/none".to_owned()]) {
        if get(url, &path).0 == 501 {
            assert_ne!(path, "/v3/none", "the member answers on every path");
            add(offers, "gateway route", &path);
        }
    }
    add_pages(offers, "client port", url);
    match Proxy::start(&server, "grpc-proxy", &[url], &[]) {
        Ok(proxy) => {
            add_pages(offers, "grpc-proxy", proxy.address());
            add_metrics(offers, "grpc-proxy metric", &get(proxy.address(), "/proxy/metrics").1);
        }
        Err(error) => eprintln!("{error}"),
    }
    // Some metrics exist only with a second member, after a call, or during an alarm.
    let mut put = Command::new(tools::kvorumctl());
    tools::run(put.args(["put", "a", "1", "--endpoints", url]).env_clear()).expect("the member answers");
    kvorum_testkit::run(async {
        let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
        let request = AlarmRequest { action, member_id: 1, alarm };
        first.client().maintenance().alarm(request).await.expect("the alarm is raised");
        // The leader decides the version some time after the start.
        eventually(|| !get(url, "/version").1.contains("not_decided")).await;
    });
    add_metrics(offers, "metric", &get(url, "/metrics").1);
    match Member::start(&server, &["--enable-pprof", "--metrics=extensive"]) {
        Ok(member) => {
            post(member.url(), "/v3/kv/put", r#"{"key":"YQ=="}"#);
            add_pages(offers, "client port", member.url());
            add_metrics(offers, "metric", &get(member.url(), "/metrics").1);
        }
        Err(error) => eprintln!("{error}"),
    }
}

fn add_pages(offers: &mut Offers, port: &str, url: &str) {
    for path in PAGES.split(' ').filter(|path| get(url, path).0 != 404) {
        add(offers, &format!("GET {port}"), path);
    }
}

/// Adds each metric under its type, with the names of its labels.
fn add_metrics(offers: &mut Offers, subject: &str, page: &str) {
    let mut family = ("", "");
    for line in page.lines() {
        if let Some(described) = line.strip_prefix("# TYPE ") {
            family = described.split_once(' ').expect("a name and a type");
            add(offers, &format!("{subject} {}", family.1), family.0);
        } else if let Some((_, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let names = labels.split("\",").filter_map(|label| Some(label.split_once('=')?.0));
            let names = Vec::from_iter(BTreeSet::from_iter(names.filter(|name| *name != "le"))).join(",");
            if !names.is_empty() {
                add(offers, &format!("{subject} {}", family.1), &format!("{}{{{names}}}", family.0));
            }
        }
    }
}

/// Adds number, name, JSON name and type of each field, and likewise what the field contains.
fn add_fields(offers: &mut Offers, message: &str, fields: Fields) {
    for field in fields {
        let inner = format!("{message}.{}", field.name);
        let kind = match field.kind {
            Kind::Message(fields) => {
                add_fields(offers, &inner, fields);
                "Message".to_owned()
            }
            Kind::Enum(values) => {
                values.iter().for_each(|(number, name)| add(offers, &inner, &format!("{number}={name}")));
                "Enum".to_owned()
            }
            scalar => format!("{scalar:?}"),
        };
        let list = if field.is_list { "[]" } else { "" };
        add(offers, message, &format!("{}={},{},{kind}{list}", field.number, field.name, field.json_name));
    }
}
