//! Chooses the client certificate in the folder of `--certs-dir`.

use kvorum_base::golang;
use kvorum_net::certs_dir::{CertsDir, Holder, files_text};

use crate::command::Failure;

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
