//! The flags and variables that are given beside a configuration file. etcd ignores them all, so its flags stay ignored
//! here. The flags that etcd lacks apply, unless the file sets them.

use kvorum_base::golang::quote;
use kvorum_telemetry::log::{Level, Value};

use super::arguments::{Values, ignored_variable, used_variable};
use super::flags::{self, Flag, Group};
use super::misconfiguration::Reason;
use super::old_names;
use super::packages::names_package;
use super::setting::Setting;
use super::spelling::flag_of_variable;
use super::variable_names::{etcd_name, unknown_variable, unrecognized_variable, variable_of};
use super::{Failure, Notice};

const FILE_FIRST: &str = "the configuration file has precedence";

/// Adds the settings of `command_line` and `environment` to `values`, which has those of the file at `path`. Fails for
/// a variable with an invalid value.
pub(super) fn apply(
    values: &mut Values,
    path: &str,
    command_line: Values,
    environment: &[(String, String)],
    notices: &mut Vec<Notice>,
) -> Result<(), Failure> {
    values.replace_default(&flags::CONFIG_FILE, path);
    let of_file = values.clone();
    let is_own = |flag: &Flag| flag.group == Group::Own;

    for argument in &command_line.arguments {
        let flag = argument.flag;
        if !is_own(&flag) {
            let reason = if flag.is(&flags::CONFIG_FILE) { Reason::Repeated } else { Reason::BesideFile };
            values.unused.push(argument.clone().unused(reason, None));
        } else if of_file.is_given(&flag) {
            let fields = vec![("flag", Value::text(flag.name)), ("ignored-because", Value::text(FILE_FIRST))];
            let notice = Notice::new(Level::Warn, "ignored a flag", fields);
            notices.push(notice.clone());
            values.unused.push(argument.clone().unused(Reason::OverriddenByFile, Some(notice)));
        } else {
            values.set(&flag, &argument.text).expect("the command line was parsed with this value");
        }
    }
    let is_new = |flag: &Flag, reason: &Reason| is_own(flag) || *reason != Reason::Repeated;
    values.unused.extend(command_line.unused.into_iter().filter(|one| is_new(&one.setting.flag, &one.reason)));

    for (name, text) in environment.iter().filter(|(_, text)| !text.is_empty()) {
        let notice = unknown_variable(name, text);
        notices.extend(notice.clone());
        let Some(setting) = setting_of(name, text) else { continue };
        let flag = setting.flag;
        let mut ignore = |reason: &str| {
            notices.push(ignored_variable(name, reason.to_owned()));
            notices.last().cloned()
        };

        let (reason, notice) = if flag.is(&flags::CONFIG_FILE) {
            (Reason::OverriddenByFlag, notice)
        } else if !is_own(&flag) {
            (Reason::BesideFile, notice)
        } else if *name != variable_of(flag.name) {
            let unrecognized = unrecognized_variable(name);
            notices.extend(unrecognized.clone());
            (Reason::WrongName, notice.or(unrecognized))
        } else if of_file.is_given(&flag) {
            (Reason::OverriddenByFile, ignore(FILE_FIRST))
        } else if values.is_given(&flag) {
            (Reason::OverriddenByFlag, ignore(&format!("--{} has precedence", flag.name)))
        } else if names_package(&flag, text) {
            ignore("it names a package");
            continue;
        } else if let Err(reason) = values.set(&flag, text) {
            let message = format!("invalid value {} for {name}: {reason}", quote(text));
            return Err(Failure::refused(message, std::mem::take(notices)));
        } else {
            notices.push(used_variable(name, &flag, text));
            continue;
        };
        values.unused.push(setting.unused(reason, notice));
    }
    Ok(())
}

/// What a variable was meant to set. Its name may be misspelled, or that of an older etcd.
fn setting_of(name: &str, text: &str) -> Option<Setting> {
    let (flag, text) = match old_names::all().find(|old| etcd_name(old.name) == name) {
        Some(old) => old.translate(text).ok()??,
        None => (flag_of_variable(name)?, text.to_owned()),
    };
    Some(Setting::variable(flag, name, &text))
}
