//! `kvorum --check`: tells whether a member would start with these settings on this machine, and what would differ from
//! etcd.
//!
//! The check changes nothing, takes no lock, opens none of the member's ports and contacts no member, so etcd may be
//! running meanwhile.

mod certificates;
mod data;
mod resources;
mod roles;
mod settings;

use std::fmt;

use self::resources::Stored;
use kvorum_base::golang::printable;
use kvorum_config::machine::check_writable;

use kvorum_config::{Command, Failure};

/// What a finding means for the start, from harmless to fatal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Ok,
    /// The member starts, but the operator should know.
    Warning,
    /// The member would not start, or could not do its work.
    Refused,
}

/// The result of `kvorum --check`. It is displayed as one line for each finding, and a conclusion.
#[derive(Debug, Default)]
pub struct Report {
    findings: Vec<(Severity, &'static str, String)>,
    is_usage_error: bool,
    /// The machine has a systemd unit for Kvorum, but the check runs outside of systemd.
    is_outside_service: bool,
}

/// Where the Debian package and the manual put the systemd unit.
const UNIT_FILES: [&str; 2] = ["/lib/systemd/system/kvorum.service", "/etc/systemd/system/kvorum.service"];

/// Checks a command line (without the program's name and `--check`) and the environment.
pub fn run(arguments: &[String], environment: &[(String, String)]) -> Report {
    let is_in_service = environment.iter().any(|(name, _)| name == "INVOCATION_ID");
    let has_unit = UNIT_FILES.iter().any(|file| std::path::Path::new(file).exists());
    let mut report = Report { is_outside_service: has_unit && !is_in_service, ..Report::default() };
    let mut about_settings = report.about("settings");
    let config = match kvorum_config::parse_with_mistake(arguments, environment).map_err(settings::with_similar_flag) {
        Ok(Command::Serve { config, notices }) => {
            settings::report_notices(&notices, &mut about_settings);
            config
        }
        Ok(Command::Version | Command::Help) => return report.usage_error("--version and --help start no member"),
        Err(Failure::Usage { message }) => return report.usage_error(&message),
        Err(Failure::Refused { message, notices, .. }) => {
            settings::report_notices(&notices, &mut about_settings);
            about_settings.refuse(message);
            return report;
        }
        Err(Failure::Fatal { message, fields, notices }) => {
            settings::report_notices(&notices, &mut about_settings);
            about_settings.refuse(settings::with_fields(&message, &fields));
            return report;
        }
    };

    settings::check(&config, &mut about_settings);
    let stored = data::check(&config, &mut report.about("data"));
    let (members, sizes) = match stored {
        Some(Stored::Etcd { members, sizes }) => (Some(members), sizes),
        Some(Stored::Kvorum { .. }) | None => (None, None),
    };
    certificates::check(&config, members, &mut report.about("certificates"));
    if matches!(stored, Some(Stored::Etcd { .. })) {
        report.about("backups").warn("member/snap/db will be gone: scripts that copy it must use `snapshot save`");
    }
    if let Some(warning) = super::folders::in_reach_of_purge(&config) {
        report.about("data").warn(warning);
    }

    resources::check_disk(&config, sizes, &mut report.about("disk"));
    resources::check_quota(&config, sizes, &mut report.about("quota"));
    resources::check_memory(&config, stored, &mut report.about("memory"));
    settings::check_archive(&config, &mut report.about("archive"));
    report
}

impl Report {
    /// The exit code that a start would have: 0 if the member would start, 1 if not, 2 if the command line cannot be
    /// parsed.
    pub fn exit_code(&self) -> u8 {
        if self.is_usage_error { 2 } else { u8::from(self.count(Severity::Refused) > 0) }
    }

    fn usage_error(mut self, message: &str) -> Report {
        self.about("settings").refuse(message);
        Report { is_usage_error: true, ..self }
    }

    fn about(&mut self, subject: &'static str) -> Findings<'_> {
        Findings { report: self, subject }
    }

    fn count(&self, severity: Severity) -> usize {
        self.findings.iter().filter(|(found, _, _)| *found == severity).count()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (severity, subject, text) in &self.findings {
            let severity = match severity {
                Severity::Ok => "ok",
                Severity::Warning => "warning",
                Severity::Refused => "REFUSED",
            };
            writeln!(formatter, "{severity:<8} {subject:<13} {}", printable(text))?;
        }

        let conclusion = match (self.count(Severity::Refused), self.count(Severity::Warning)) {
            (0, _) if self.is_outside_service => {
                "Nothing is refused in this shell. The service has its own settings, user and sandbox: run \
                 `kvorum-check-service` as root to check those."
            }
            (0, 0) => "Kvorum can start here.",
            (0, _) => "Kvorum can start here; read the warnings first.",
            _ => "Kvorum cannot run here yet: correct the lines marked REFUSED, and check again.",
        };
        writeln!(formatter, "{conclusion} Nothing was changed.")
    }
}

/// Adds findings about one subject, such as "disk" or "certificates", to a report.
struct Findings<'a> {
    report: &'a mut Report,
    subject: &'static str,
}

impl Findings<'_> {
    fn add(&mut self, severity: Severity, text: impl fmt::Display) {
        let finding = (severity, self.subject, text.to_string());
        if !self.report.findings.contains(&finding) {
            self.report.findings.push(finding);
        }
    }

    /// Adds an "ok" line, unless the report already has a refusal for this subject.
    fn confirm(&mut self, text: impl fmt::Display) {
        let mut findings = self.report.findings.iter();
        if !findings.any(|(severity, subject, _)| (*severity, *subject) == (Severity::Refused, self.subject)) {
            self.add(Severity::Ok, text);
        }
    }

    fn warn(&mut self, text: impl fmt::Display) {
        self.add(Severity::Warning, text);
    }

    fn refuse(&mut self, text: impl fmt::Display) {
        self.add(Severity::Refused, text);
    }
}
