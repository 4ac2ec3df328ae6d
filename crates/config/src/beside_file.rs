//! The flags and variables that are given beside a configuration file. etcd ignores them all, so its flags stay ignored
//! here. The flags that etcd lacks apply, unless the file sets them.

use super::Notice;
use super::arguments::Values;
use super::flags::{self, Flag, Group, Kind};
use super::misconfiguration::Reason;
use super::old_names;
use super::setting::Setting;
use super::spelling::flag_of_variable;
use super::variable_names::unknown_variable;
use super::variable_names::{BORROWING_FLAGS, etcd_name, variable_of};

/// Records the settings of `command_line` and `environment` in `values`, which has those of the file at `path`.
/// [`tentative`](super::tentative) applies them later. Returns the warnings about unknown variables.
pub(super) fn record(
    values: &mut Values,
    path: &str,
    command_line: Values,
    environment: &[(String, String)],
) -> Vec<Notice> {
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
        let Some(setting) = setting_of(name, text) else { continue };
        let (flag, notice) = (setting.flag, unknown_variable(name, text));
        if flag.is(&flags::CONFIG_FILE) {
            values.unused.push(setting.unused(Reason::OverriddenByFlag, notice));
        } else if !is_own(&flag) {
            values.unused.push(setting.unused(Reason::BesideFile, notice));
        } else if *name == variable_of(flag.name) {
            values.tentative.push(setting);
        } else if *name == etcd_name(flag.name) && flag.is_in(&BORROWING_FLAGS) {
            borrowed.push(setting);
        } else {
            values.unused.push(setting.unused(Reason::WrongName, notice));
        }
    }
    values.tentative.extend(borrowed);
    environment.iter().filter_map(|(name, text)| unknown_variable(name, text)).collect()
}

/// What a variable was meant to set. Its name may be misspelled, or that of an older etcd.
fn setting_of(name: &str, text: &str) -> Option<Setting> {
    let (flag, text) = match old_names::all().find(|old| etcd_name(old.name) == name) {
        Some(old) => old.translate(text).ok()??,
        None => (flag_of_variable(name)?, text.to_owned()),
    };
    Some(Setting::variable(flag, name, &text))
}
