//! The sources of credentials for a bucket. Most values are secret, so this module never prints one.

use std::collections::BTreeMap;
use std::fmt;

/// The sources of credentials.
#[derive(Clone, Default)]
pub struct Access {
    /// Whether the role of the instance, container or pod may be used if the variables and files have no credentials.
    pub instance_credentials: bool,
    /// Environment variables. `HOME` is among them, to locate the providers' default credential files.
    pub variables: BTreeMap<String, String>,
}

impl Access {
    /// Takes the environment variables of this process.
    #[must_use]
    pub fn from_environment(instance_credentials: bool) -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect();
        Self { instance_credentials, variables }
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Access")
            .field("instance_credentials", &self.instance_credentials)
            .finish_non_exhaustive()
    }
}
