//! Parses the command line and the environment variables into one value per flag, by the rules of Go's `flag` package
//! and etcd's environment. It knows the types of the values, but not their meaning.

use std::collections::{BTreeMap, BTreeSet};

use super::flags::{self, FLAGS, Flag, FromValue, Kind, TypedFlag, Value};
use super::misconfiguration::guards::meant_bool;
use super::misconfiguration::{Misconfiguration, Reason};
use super::old_names::{self, OldName};
use super::packages::names_package;
use super::setting::{Setting, Unused};
use super::spelling::flag_of_variable;
use super::value_error::ValueError;
use super::variable_names::{
    etcd_name, is_flag_of_etcd, kvorum_name, unknown_variable, unrecognized_variable, variable_of,
};
use super::{ArchiveConfig, ConfigError, Failure, Mistake, Notice, Password};
use kvorum_base::golang::quote;
use kvorum_base::shell::{KEPT_QUOTES, between_quotes};
use kvorum_telemetry::log::{Level, Value as LogValue};

const CONFLICT: &str = "conflicting environment variable is shadowed by corresponding command-line flag \
                        (either unset environment variable or disable flag))";

/// Flags whose values are never logged. A value of the archive's flags that holds a secret is refused, but the command
/// line is logged before that check.
const SECRETS: &[Flag] = &[flags::DISCOVERY_PASSWORD.flag, flags::ARCHIVE.flag, flags::ARCHIVE_RECIPIENT.flag];

/// A command line for the log, without passwords.
pub fn without_secrets(arguments: &[String]) -> Vec<String> {
    hide_secrets(arguments, |_| false)
}

/// A command line for an operator to run again. Unlike [`without_secrets`], it keeps the values of `archive`, which the
/// caller must have checked.
pub fn command_to_repeat(arguments: &[String], archive: Option<&ArchiveConfig>) -> Vec<String> {
    hide_secrets(arguments, |value| {
        let Some(ArchiveConfig { location, recipients, .. }) = archive else { return value.is_empty() };
        value == location || value.split(',').all(|given| recipients.iter().any(|recipient| recipient == given))
    })
}

fn hide_secrets(arguments: &[String], is_public: impl Fn(&str) -> bool) -> Vec<String> {
    let shown = |value: &str| if is_public(value) { value } else { HIDDEN }.to_owned();
    let is_secret = |argument: &str| SECRETS.iter().any(|secret| secret.name == argument.trim_start_matches('-'));
    let mut follows_secret = false;
    let hide = |argument: &String| {
        let is_value = std::mem::replace(&mut follows_secret, argument.starts_with('-') && is_secret(argument));
        match argument.split_once('=') {
            _ if is_value => shown(argument),
            Some((name, value)) if is_secret(name) => format!("{name}={}", shown(value)),
            _ => argument.clone(),
        }
    };
    arguments.iter().map(hide).collect()
}

const HIDDEN: &str = "***";

/// etcd accepts and ignores this flag, which looks like `--config-file`.
const IGNORED_CONFIG: &str = "config";

const CONFIG_FILE_ENDINGS: [&str; 3] = [".yml", ".yaml", ".json"];

/// One value per flag, and the set of flags that were given explicitly.
#[derive(Clone)]
pub(super) struct Values {
    values: BTreeMap<&'static str, Value>,
    given: BTreeSet<&'static str>,
    /// Flags that were given by a name from an older etcd.
    pub old_names: Vec<OldName>,
    /// Environment variables and settings of a file that have a name from an older etcd, with their values.
    /// [`tentative`](super::tentative) applies them later.
    pub tentative_old_names: Vec<(OldName, String)>,
    /// The settings of the command line, in their order.
    pub arguments: Vec<Setting>,
    pub unused: Vec<Unused>,
    /// The first argument that is not a flag, if any.
    pub stray: Option<String>,
    pub root_password: Option<Password>,
}

impl Values {
    /// All flags at their defaults.
    pub fn defaults() -> Values {
        let values = FLAGS.iter().map(|flag| (flag.name, Value::default_of(flag))).collect();
        Values {
            values,
            given: BTreeSet::new(),
            old_names: Vec::new(),
            tentative_old_names: Vec::new(),
            arguments: Vec::new(),
            unused: Vec::new(),
            stray: None,
            root_password: None,
        }
    }

    /// Parses a command line without the program name. The error is `None` if help was requested.
    pub fn read_arguments(&mut self, arguments: &[String]) -> Result<(), Option<ConfigError>> {
        let usage_error = |message| Some(ConfigError::new(message));
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let body = match argument.strip_prefix('-') {
                Some(body) if !body.is_empty() => body,
                _ => {
                    self.stray = Some(argument.clone());
                    return Ok(());
                }
            };
            if body == "-" {
                self.stray = rest.next().cloned();
                return Ok(());
            }
            let body = body.strip_prefix('-').unwrap_or(body);
            if body.starts_with(['-', '=']) {
                return Err(usage_error(format!("bad flag syntax: {argument}")));
            }
            let (name, inline) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (body, None),
            };

            let flag = flags::find(name);
            let old = old_names::find(name);
            let is_switch = match (flag, old) {
                (Some(flag), _) => matches!(flag.kind, Kind::Bool | Kind::Ignored),
                (None, Some(old)) => old.is_switch(),
                (None, None) => {
                    let help = matches!(name, "help" | "h");
                    let message = format!("flag provided but not defined: -{name}");
                    let mistake = Some(Mistake::UnknownFlag(name.to_owned()));
                    return Err((!help).then_some(ConfigError { message, mistake }));
                }
            };

            let value = match inline {
                Some(value) => value,
                None if is_switch => "true",
                None => rest.next().ok_or_else(|| usage_error(format!("flag needs an argument: -{name}")))?,
            };
            self.set_by_name(name, value).map_err(|reason| {
                usage_error(if is_switch {
                    format!("invalid boolean value {} for -{name}: {reason}", quote(value))
                } else {
                    format!("invalid value {} for flag -{name}: {reason}", quote(value))
                })
            })?;

            // A value swallows the next flag in `--name $EMPTY --require-auth`, and in `"--name=a --require-auth"`.
            if let Some(flag) = flag {
                let swallowed = value.split_whitespace().filter_map(as_flag);
                self.unused.extend(swallowed.map(|lost| lost.unused(Reason::TakenAsValueOf(flag.name), None)));
            }
            if name == IGNORED_CONFIG && inline.is_some() {
                self.unused.push(Setting::argument(flags::CONFIG_FILE.flag, value).unused(Reason::WrongName, None));
            }
        }
        Ok(())
    }

    /// Explains the stray argument in `--require-auth true`.
    pub fn separate_value(&self) -> Option<Notice> {
        let switch = self.arguments.last().filter(|last| last.flag.kind == Kind::Bool)?;
        meant_bool(self.stray.as_ref()?)?;
        Some(Misconfiguration::of(switch.flag.name, Reason::SeparateValue).to_notice())
    }

    /// Reads the environment variables for flags. Messages that etcd would log about them are added to `notices`.
    pub fn read_environment(
        &mut self,
        environment: &[(String, String)],
        notices: &mut Vec<Notice>,
    ) -> Result<(), Failure> {
        let value_of = |variable: &str| {
            environment.iter().find(|(name, value)| name == variable && !value.is_empty()).map(|(_, value)| value)
        };
        // As in etcd, giving one of etcd's flags together with its variable is an error. A flag that only Kvorum has
        // overrides its variable instead.
        let shadowed: BTreeSet<String> =
            self.given.iter().filter(|name| is_flag_of_etcd(name)).map(|name| etcd_name(name)).collect();
        let mut used = BTreeSet::new();
        let mut invalid = None;

        let mut in_name_order: Vec<&'static Flag> = FLAGS.iter().filter(|flag| !self.is_given(flag)).collect();
        in_name_order.sort_by_key(|flag| flag.name);
        for flag in in_name_order {
            let variable = variable_of(flag.name);
            let Some(value) = value_of(&variable).filter(|value| !names_package(flag, value)) else { continue };
            let has_quotes = is_flag_of_etcd(flag.name) && between_quotes(value).is_some();
            match self.set(flag, value) {
                Ok(()) => {
                    notices.push(used_variable(&variable, flag, value));
                    notices.extend(has_quotes.then(|| quoted_variable(&variable)));
                }
                Err(reason) => {
                    let cause = if has_quotes { format!("; {KEPT_QUOTES}") } else { String::new() };
                    invalid = Some(format!("invalid value {} for {variable}: {reason}{cause}", quote(value)));
                }
            }
            used.insert(variable);
        }

        for old in old_names::all() {
            let variable = etcd_name(old.name);
            let Some(value) = value_of(&variable) else { continue };
            self.tentative_old_names.push((old, value.clone()));
            used.insert(variable);
        }

        for (name, value) in environment.iter().filter(|(name, _)| !used.contains(name)) {
            if shadowed.contains(name) {
                return Err(Failure::Fatal {
                    message: CONFLICT.to_owned(),
                    fields: vec![("environment-variable", LogValue::text(name))],
                    notices: std::mem::take(notices),
                });
            }
            let notice = unused_variable(name, value).or_else(|| unknown_variable(name, value));
            notices.extend(notice.clone());
            if let Some(flag) = flag_of_variable(name) {
                let reason = if *name == variable_of(flag.name) { Reason::OverriddenByFlag } else { Reason::WrongName };
                self.unused.push(Setting::variable(flag, name, value).unused(reason, notice));
            }
        }
        // Scripts also keep the path of a folder, or of a file with variables, under these names.
        for name in [etcd_name(IGNORED_CONFIG), kvorum_name(IGNORED_CONFIG)] {
            let is_config_file = |path: &&String| CONFIG_FILE_ENDINGS.iter().any(|ending| path.ends_with(ending));
            let Some(path) = value_of(&name).filter(is_config_file) else { continue };
            let setting = Setting::variable(flags::CONFIG_FILE.flag, &name, path);
            self.unused.push(setting.unused(Reason::WrongName, unused_variable(&name, path)));
        }
        match invalid {
            Some(message) => Err(Failure::refused(message, std::mem::take(notices))),
            None => Ok(()),
        }
    }

    /// The data directory, which by default is named after the member.
    pub fn data_dir(&self) -> String {
        match self.get(&flags::DATA_DIR) {
            given if given.is_empty() => format!("{}.etcd", self.get(&flags::NAME)),
            given => given,
        }
    }

    /// Records the empty variables of flags, also those with etcd's prefix by mistake. As in etcd, an empty variable
    /// sets nothing.
    pub fn record_empty_variables(&mut self, environment: &[(String, String)]) {
        for (name, _) in environment.iter().filter(|(_, value)| value.is_empty()) {
            let is_named = |flag: &Flag| {
                variable_of(flag.name) == *name || (flag.rejects_etcd_prefix() && etcd_name(flag.name) == *name)
            };
            let flag = FLAGS.iter().copied().find(is_named);
            self.unused.extend(flag.map(|flag| Setting::variable(flag, name, "").unused(Reason::Empty, None)));
        }
    }

    /// Adjusts which flags count as given, where etcd treats a configuration file differently from a command line.
    pub fn apply_rules_of_files(&mut self) {
        // On the command line, --listen-client-urls requires --advertise-client-urls. In a file, the default advertised
        // URL remains valid.
        self.keep_default(&flags::ADVERTISE_CLIENT_URLS);
        // Discovery replaces the default initial cluster even if the file spells that default out. In a file,
        // `discovery-srv-name` alone does not turn discovery on.
        let finds_members =
            !self.get(&flags::DISCOVERY_SRV).is_empty() || !self.get(&flags::DISCOVERY_ENDPOINTS).is_empty();
        if finds_members && self.get(&flags::INITIAL_CLUSTER) == super::DEFAULT_INITIAL_CLUSTER {
            self.given.remove(flags::INITIAL_CLUSTER.name);
        } else {
            self.keep_default(&flags::INITIAL_CLUSTER);
        }
    }

    /// The value of a flag: the one that was given, or else the default.
    pub fn get<T: FromValue>(&self, flag: &TypedFlag<T>) -> T {
        T::from_value(self.value(flag).clone()).expect("the type of a flag's constant follows from the flag's kind")
    }

    /// Whether the flag was given explicitly, even if with its default value.
    pub fn is_given(&self, flag: &Flag) -> bool {
        self.given.contains(flag.name)
    }

    pub fn is_default(&self, flag: &Flag) -> bool {
        self.value(flag) == &Value::default_of(flag)
    }

    pub fn value(&self, flag: &Flag) -> &Value {
        self.values.get(flag.name).expect("the macro that declares a flag also adds it to the table")
    }

    /// Marks a flag as given explicitly, with its current value.
    pub fn keep_default(&mut self, flag: &Flag) {
        self.given.insert(flag.name);
    }

    /// Takes the values of the flags that only `other` has given. A file always counts as giving two flags, so these
    /// two must also differ from their defaults.
    pub fn add_missing(&mut self, other: Values) {
        let always_given = [flags::ADVERTISE_CLIENT_URLS.flag, flags::INITIAL_CLUSTER.flag];
        let sets = |values: &Values, flag: &Flag| {
            values.is_given(flag) && !(flag.is_in(&always_given) && values.is_default(flag))
        };
        for flag in FLAGS {
            if sets(&other, flag) && !sets(self, flag) {
                self.values.insert(flag.name, other.value(flag).clone());
                self.given.insert(flag.name);
            }
        }
        self.unused.extend(other.unused);
    }

    /// Gives a flag a value that follows from another flag, without marking the flag as given.
    pub fn replace_default(&mut self, flag: &Flag, text: &str) {
        let value = Value::parse(flag, text, self.value(flag)).expect("the program sets only valid values");
        self.values.insert(flag.name, value);
    }

    /// Sets a flag by its name, or by its name in an older etcd. The caller must have checked that the name exists.
    fn set_by_name(&mut self, name: &str, text: &str) -> Result<(), ValueError> {
        if let Some(flag) = flags::find(name) {
            return self.set_argument(*flag, text);
        }
        let old = old_names::find(name).expect("the caller has found the flag");
        self.old_names.push(old);
        old.translate(text)?.map_or(Ok(()), |(flag, text)| self.set_argument(flag, &text))
    }

    fn set_argument(&mut self, flag: Flag, text: &str) -> Result<(), ValueError> {
        // Programs that start a member append their own URLs to replace those before.
        let earlier = self.arguments.iter().rfind(|earlier| earlier.flag.is(&flag) && flag.kind != Kind::Urls);
        self.unused.extend(earlier.map(|earlier| earlier.clone().unused(Reason::Repeated, None)));
        self.arguments.push(Setting::argument(flag, text));
        self.set(&flag, text)
    }

    /// Sets a list whose items may contain commas.
    pub fn set_texts(&mut self, flag: &Flag, mut texts: Vec<String>) {
        texts.sort();
        texts.dedup();
        self.values.insert(flag.name, if texts.is_empty() { Value::default_of(flag) } else { Value::Texts(texts) });
        self.given.insert(flag.name);
    }

    pub fn set(&mut self, flag: &Flag, text: &str) -> Result<(), ValueError> {
        let value = Value::parse(flag, text, self.value(flag))?;
        self.values.insert(flag.name, value);
        self.given.insert(flag.name);
        Ok(())
    }
}

/// The setting that a word in a flag's value would have been as an argument of its own.
fn as_flag(value: &str) -> Option<Setting> {
    let body = value.strip_prefix('-')?.trim_start_matches('-');
    let (name, text) = body.split_once('=').unwrap_or((body, "true"));
    flags::find(name).map(|flag| Setting::argument(*flag, text))
}

/// etcd's log line about a variable that has set a flag.
pub(super) fn used_variable(variable: &str, flag: &Flag, value: &str) -> Notice {
    let shown = if SECRETS.iter().any(|secret| secret.is(flag)) { HIDDEN } else { value };
    let fields = vec![("variable-name", LogValue::text(variable)), ("variable-value", LogValue::text(shown))];
    Notice::new(Level::Info, "recognized and used environment variable", fields)
}

/// The warning about a variable of etcd whose value is in quotes.
fn quoted_variable(variable: &str) -> Notice {
    Notice::new(Level::Warn, KEPT_QUOTES, vec![("environment-variable", LogValue::text(variable))])
}

/// The warning about a variable that has set no flag, if it begins with `ETCD_` or is named after a flag.
fn unused_variable(variable: &str, value: &str) -> Option<Notice> {
    if let Some(notice) = unrecognized_variable(variable) {
        return Some(notice);
    }

    let flag = FLAGS.iter().find(|flag| kvorum_name(flag.name) == variable && !value.is_empty())?;
    let reason = if is_flag_of_etcd(flag.name) {
        format!("the variable for --{} is {}", flag.name, etcd_name(flag.name))
    } else if names_package(flag, value) {
        "it names a package".to_owned()
    } else {
        format!("--{} has precedence", flag.name)
    };
    Some(ignored_variable(variable, reason))
}

pub(super) fn ignored_variable(variable: &str, reason: String) -> Notice {
    let fields = vec![("environment-variable", LogValue::text(variable)), ("ignored-because", LogValue::Text(reason))];
    Notice::new(Level::Warn, "ignored an environment variable", fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_in_the_table_parses_and_names_are_unique() {
        let values = Values::defaults();
        assert_eq!(values.values.len(), FLAGS.len());
        for flag in FLAGS {
            assert!(values.is_default(flag), "{}", flag.name);
            let accepts_empty = matches!(
                flag.kind,
                Kind::Text | Kind::Urls | Kind::TextSet | Kind::SomeOf(_) | Kind::Gates | Kind::Ignored
            );
            assert!(accepts_empty || !flag.default.is_empty(), "{} has no default", flag.name);
        }
    }

    #[test]
    fn passwords_are_not_logged() {
        let hidden = |line: &str| without_secrets(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).join(" ");
        for (line, shown) in [
            ("--name a --discovery-password p -b", "--name a --discovery-password *** -b"),
            ("-discovery-password=p=q --name=a", "-discovery-password=*** --name=a"),
            ("--name discovery-password x", "--name discovery-password x"),
        ] {
            assert_eq!(hidden(line), shown);
        }
        let mut notices = Vec::new();
        let environment = [("ETCD_DISCOVERY_PASSWORD".to_owned(), "secret".to_owned())];
        Values::defaults().read_environment(&environment, &mut notices).expect("a valid variable");
        assert!(notices.len() == 1 && !format!("{notices:?}").contains("secret"), "{notices:?}");
    }
}
