//! The checks of a start that need no data. The parser of the settings tries with them whether a setting that etcd or
//! an earlier release ignores would stop the start.

use kvorum_config::{Config, is_secure};
use kvorum_member::housekeeping::required_auth::RequiredAuth;
use kvorum_net::tls::{Checks, IncomingTls};

use crate::archive_settings;
use crate::descriptor_shares;

/// Returns the reason why the start would be refused. Changes nothing.
pub fn check(config: &Config) -> Result<(), String> {
    archive_settings::destination(config).map_err(|error| format!("{error:#}"))?;
    descriptor_shares::check_threads(config.requests.connection_threads)?;

    // A pipe can be read only once, and the start needs its content.
    let password_file = config.auth.root_password_file.as_ref().and_then(|file| file.metadata().ok());
    let is_pipe = password_file.is_some_and(|file| !file.is_file() && !file.is_dir());
    if !(is_pipe && config.auth.is_required) {
        RequiredAuth::of(config)?;
    }

    let listen = &config.listen;
    if !listen.client_tls.is_empty() && listen.listen_client_urls.iter().any(is_secure) {
        let checks = Checks { endpoint: "client", addresses: false, protocols: &[] };
        IncomingTls::new(listen.client_tls.clone(), checks).map_err(|error| error.to_string())?;
    }
    Ok(())
}
