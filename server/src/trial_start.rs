//! The checks of a start that need no data. The parser of the settings tries with them whether a variable that etcd
//! ignores would stop the start.

use kvorum_config::{Config, is_secure};
use kvorum_net::tls::{Checks, IncomingTls};

use crate::archive_settings;
use crate::descriptor_shares;

/// Returns the reason why the start would be refused. Changes nothing.
pub fn check(config: &Config) -> Result<(), String> {
    archive_settings::destination(config).map_err(|error| format!("{error:#}"))?;
    descriptor_shares::check_threads(config.requests.connection_threads)?;

    let listen = &config.listen;
    if !listen.client_tls.is_empty() && listen.listen_client_urls.iter().any(is_secure) {
        let checks = Checks { endpoint: "client", addresses: false, protocols: &[] };
        IncomingTls::new(listen.client_tls.clone(), checks).map_err(|error| error.to_string())?;
    }
    Ok(())
}
