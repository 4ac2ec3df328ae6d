//! The flags and variables that are given beside a configuration file. etcd ignores them all, so its flags stay ignored
//! here. The flags that etcd lacks apply, unless the file sets them.

use super::arguments::Values;
use super::flags::{self, Flag, Group, Kind};
use super::misconfiguration::Reason;
use super::setting::Setting;
use super::spelling::flag_of_variable;
use super::variable_names::{BORROWING_FLAGS, etcd_name, variable_of};

/// Records the settings of `command_line` and `environment` in `values`, which has those of the file at `path`.
/// [`tentative`](super::tentative) applies them later.
pub(super) fn record(values: &mut Values, path: &str, command_line: Values, environment: &[(String, String)]) {
    values.replace_default(&flags::CONFIG_FILE, path);
    let is_own = |flag: &Flag| flag.group == Group::Own;

    for argument in &command_line.arguments {
        let flag = argument.flag;
        if !is_own(&flag) {
            let reason = if flag.is(&flags::CONFIG_FILE) { Reason::Repeated } else { Reason::BesideFile };
            values.unused.push(argument.clone().unused(reason, None));
            continue;
        }
        match values.tentative.iter_mut().find(|earlier| earlier.flag.is(&flag)) {
            Some(earlier) if flag.kind == Kind::TextSet => earlier.text = format!("{},{}", earlier.text, argument.text),
            Some(earlier) => earlier.text.clone_from(&argument.text),
            None => values.tentative.push(argument.clone()),
        }
    }
    let is_new = |flag: &Flag, reason: &Reason| is_own(flag) || *reason != Reason::Repeated;
    values.unused.extend(command_line.unused.into_iter().filter(|one| is_new(&one.setting.flag, &one.reason)));

    let mut borrowed = Vec::new();
    for (name, text) in environment.iter().filter(|(_, text)| !text.is_empty()) {
        let Some(flag) = flag_of_variable(name) else { continue };
        let setting = Setting::variable(flag, name, text);
        if flag.is(&flags::CONFIG_FILE) {
            values.unused.push(setting.unused(Reason::OverriddenByFlag, None));
        } else if !is_own(&flag) {
            values.unused.push(setting.unused(Reason::BesideFile, None));
        } else if *name == variable_of(flag.name) {
            values.tentative.push(setting);
        } else if *name == etcd_name(flag.name) && flag.is_in(&BORROWING_FLAGS) {
            borrowed.push(setting);
        } else {
            values.unused.push(setting.unused(Reason::WrongName, None));
        }
    }
    values.tentative.extend(borrowed);
}
