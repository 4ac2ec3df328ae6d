//! Reads single settings from the command line and the variables that `member start` passes to the server.

use std::ffi::OsString;

use kvorum_base::golang::parse_bool;

/// The arguments after the name of the server.
pub struct ServerFlags(Vec<OsString>);

impl ServerFlags {
    pub fn new(arguments: Vec<OsString>) -> Self {
        Self(arguments)
    }

    /// The value of one of etcd's flags, or else of its variable. `None` if it is empty.
    pub fn value(&self, flag: &str) -> Option<String> {
        self.value_with_prefix("ETCD_", flag)
    }

    /// Like [`Self::value`], for a flag that etcd lacks.
    pub fn own_value(&self, flag: &str) -> Option<String> {
        self.value_with_prefix("KVORUM_", flag)
    }

    /// The path of the configuration file, which has no variable with the prefix `KVORUM_`.
    pub fn config_file(&self) -> Option<String> {
        let paths = [self.last_given("config-file"), std::env::var("ETCD_CONFIG_FILE").ok()];
        paths.into_iter().flatten().find(|path| !path.is_empty())
    }

    /// Whether a switch is on. Of variables, only those of Kvorum's own switches count.
    pub fn is_on(&self, flag: &str) -> bool {
        let variable = format!("KVORUM_{}", flag.to_uppercase().replace('-', "_"));
        let value = self.0.iter().rev().find_map(|argument| {
            match argument.to_str()?.strip_prefix('-')?.trim_start_matches('-').strip_prefix(flag)? {
                "" => Some("true".to_owned()),
                rest => rest.strip_prefix('=').map(str::to_owned),
            }
        });
        value.or_else(|| std::env::var(variable).ok()).is_some_and(|value| parse_bool(&value) == Ok(true))
    }

    fn value_with_prefix(&self, prefix: &str, flag: &str) -> Option<String> {
        let variable = format!("{prefix}{}", flag.to_uppercase().replace('-', "_"));
        self.last_given(flag).or_else(|| std::env::var(variable).ok()).filter(|value| !value.is_empty())
    }

    /// As in Go, a flag begins with one dash or two, and its value follows `=` or is the next argument.
    fn last_given(&self, flag: &str) -> Option<String> {
        let arguments: Vec<_> = self.0.iter().map(|argument| argument.to_string_lossy()).collect();
        arguments.iter().enumerate().rev().find_map(|(position, argument)| {
            let name = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))?;
            match name.strip_prefix(flag)? {
                "" => arguments.get(position + 1).map(ToString::to_string),
                rest => rest.strip_prefix('=').map(str::to_owned),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_flag_is_read_and_the_last_counts() {
        let value = |line: &str| ServerFlags::new(line.split(' ').map(OsString::from).collect()).last_given("wal-dir");
        for line in ["--wal-dir log", "-wal-dir log", "--wal-dir=log", "--wal-dir=old --name a -wal-dir=log --debug"] {
            assert_eq!(value(line).as_deref(), Some("log"), "{line}");
        }
        assert_eq!(value("--wal-directory=log wal-dir log"), None);
    }
}
