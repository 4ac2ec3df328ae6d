//! Finds the folder of `--certs-dir`, and the client certificate and the endpoints in it.

use kvorum_base::golang;
use kvorum_client::IntoAddresses as _;
use kvorum_net::certs_dir::{CertsDir, Holder, default_of_tools, files_text};

use crate::command::Failure;

/// The folder of this machine's member, if it has one. Its credentials go only to endpoints of its own cluster.
pub fn default_for(endpoints: Option<&[String]>) -> Option<CertsDir> {
    let folder = default_of_tools()?;
    let own = endpoints_in(&folder)?;
    let is_own = |given: &String| own.iter().any(|url| url == given || url.strip_prefix("https://") == Some(given));
    endpoints.into_iter().flatten().all(is_own).then_some(folder)
}

/// The endpoints that a member or `credentials add` has written to the folder.
pub fn endpoints_in(folder: &CertsDir) -> Option<Vec<String>> {
    let text = std::fs::read_to_string(folder.endpoints()).ok()?;
    Some(text.trim().into_addresses()).filter(|endpoints| !endpoints.is_empty())
}

/// The certificate of `user`. If that is empty: root's, or else the only user's, or else the only member's, which logs
/// nobody in.
pub fn choose(folder: &CertsDir, user: &str) -> Result<Holder, Failure> {
    let path = folder.path().display();
    let wanted = Holder::User(if user.is_empty() { "root" } else { user }.to_owned());
    let holders = folder.holders().map_err(|error| {
        Failure::usage(format!("--certs-dir {path}: {}", golang::io_error_text(&error)))
            .with_detail(format!("correct the path, or {}", folder.remedy_for_missing(&wanted)))
    })?;
    if holders.contains(&wanted) {
        return Ok(wanted);
    }
    let users: Vec<Holder> = holders.iter().filter(|holder| matches!(holder, Holder::User(_))).cloned().collect();
    if let ("", [only]) = (user, &(if users.is_empty() { &holders } else { &users })[..]) {
        return Ok(only.clone());
    }
    Err(Failure::usage(format!(
        "--certs-dir {path} has no {wanted}.crt; its users' certificates: {}",
        files_text(&users)
    ))
    .with_detail(format!("choose a user with --certs-user, or {}", folder.remedy_for_missing(&wanted))))
}
