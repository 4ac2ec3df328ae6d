//! Turns a page about one member into the same page about a cluster. Operators type its commands with several
//! endpoints, and some commands then print several answers, or refuse to run.

use super::page::{Action, Part, Tolerance};
use super::shell::is_server;

/// Name, client port and peer port. The first member is the one that the page shows, so its data directory has the same
/// name.
const MEMBERS: [(&str, u16, u16); 3] = [("default", 2379, 2380), ("m2", 22379, 22380), ("m3", 32379, 32380)];

/// The page's first server becomes three members with its flags, all of them endpoints. The next Ctrl-C stops all
/// three.
pub fn rewrite(parts: &[Part]) -> Result<Vec<Part>, String> {
    let server = parts.iter().enumerate().find_map(|(at, part)| match &part.action {
        Action::Run { command, .. } if is_server(command) => Some((at, command)),
        _ => None,
    });
    let (start, server) = server.ok_or("the page starts no member")?;
    let mut rewritten = parts.to_vec();
    if let Some(stop) = (start..parts.len()).find(|at| matches!(parts[*at].action, Action::Stop { .. })) {
        rewritten.splice(stop..=stop, MEMBERS.map(|_| parts[stop].clone()));
    }
    let runs = commands(server).into_iter().map(|command| Part {
        action: Action::Run { command, output: String::new(), tolerance: Tolerance::default() },
        ..parts[start].clone()
    });
    rewritten.splice(start..=start, runs);
    Ok(rewritten)
}

fn commands(server: &str) -> Vec<String> {
    let cluster = MEMBERS.map(|(name, _, peer)| format!("{name}=http://localhost:{peer}")).join(",");
    let endpoints = MEMBERS.map(|(_, client, _)| format!("localhost:{client}")).join(",");
    let starts = MEMBERS.map(|(name, client, peer)| {
        let client = format!("http://localhost:{client}");
        let peer = format!("http://localhost:{peer}");
        format!(
            "{server} --name={name} --initial-cluster={cluster} --listen-client-urls={client} \
             --advertise-client-urls={client} --listen-peer-urls={peer} --initial-advertise-peer-urls={peer}"
        )
    });
    starts.into_iter().chain([format!("export KVORUMCTL_ENDPOINTS={endpoints}")]).collect()
}
