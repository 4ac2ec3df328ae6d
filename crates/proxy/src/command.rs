//! The command lines `gateway start` and `grpc-proxy start`. Exit codes and messages are those of etcd.

use std::net::ToSocketAddrs as _;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{anyhow, bail};
use kvorum_base::flags::{self, Flag, HELP, Parsed, Word, usage_of_flags};
use kvorum_base::manual::Page;
use kvorum_base::urls::split_host_port;
use tokio::sync::Semaphore;

use crate::discovery::Server;
use crate::flags::{
    ENDPOINTS, GATEWAY_CA_FILE, GATEWAY_FLAGS, GRPC_PROXY_FLAGS, LISTEN_ADDR, MAX_CONCURRENT_STREAMS, RETRY_DELAY,
    discovered, list,
};
use crate::gateway::Gateway;
use crate::ports::{connections_max, listen};
use crate::{ineffective, start};

/// What the program around the proxies does for them.
pub struct Program {
    /// Sets up logging; the argument says whether to include the level debug.
    pub start_log: fn(bool),
    /// Writes a line to standard error, after those of the log.
    pub print_error: fn(&str),
    /// Called once clients are served.
    pub announce: fn(),
}

/// A subcommand with its help.
struct Subcommand {
    name: &'static str,
    about: &'static str,
    /// What `start` does.
    start: &'static str,
    examples: &'static str,
    flags: &'static [Flag],
}

const GATEWAY: Subcommand = Subcommand {
    name: "gateway",
    about: "Pass TCP connections on to the members of a cluster",
    start: "Start a TCP proxy that passes connections on to the members of a cluster, round-robin.\n\nTLS and \
        authentication stay between client and member. A member that cannot be reached is left out until it\naccepts \
        connections again.",
    examples: "  kvorum gateway start --endpoints=10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379",
    flags: GATEWAY_FLAGS,
};

const GRPC_PROXY: Subcommand = Subcommand {
    name: "grpc-proxy",
    about: "Serve many clients with few connections and watches to a cluster",
    start: "Start a gRPC proxy for a cluster. Clients use it like a member.\n\n\
            Clients that watch the same keys share one watch on the cluster, and keep-alives share one stream.\n\
            Serializable reads are answered from a cache that only writes through this proxy keep up to date.",
    examples: "  kvorum grpc-proxy start --endpoints=10.0.0.1:2379,10.0.0.2:2379 --listen-addr=127.0.0.1:23790\n  \
               kvorum grpc-proxy start --endpoints=https://10.0.0.1:2379 --cacert=ca.crt --namespace=app/",
    flags: GRPC_PROXY_FLAGS,
};

/// Runs a command line that begins with `gateway` or `grpc-proxy`, until the process is killed or an error occurs. The
/// program around it handles signals.
pub fn run(arguments: &[String], program: &Program) -> ExitCode {
    let (name, rest) = arguments.split_first().map_or(("", arguments), |(name, rest)| (name, rest));
    let subcommand = if name == GATEWAY.name { &GATEWAY } else { &GRPC_PROXY };
    let words: Vec<Word> = rest.iter().map(|argument| Word::from(argument.as_str())).collect();
    let parsed = match flags::parse(&subcommand.flags.iter().collect::<Vec<_>>(), &words) {
        Ok(parsed) => parsed,
        Err(error) => {
            eprintln!("Error: {error}\n{}", usage(subcommand));
            return ExitCode::FAILURE;
        }
    };
    let mut operands = parsed.operands.iter().map(|word| &**word);
    if let Some(word) = operands.find(|word| *word != "help").filter(|word| *word != "start") {
        eprintln!("Error: unknown command {word:?} for \"kvorum {name}\"\n{}", usage(subcommand));
        return ExitCode::FAILURE;
    }
    if parsed.operands.first() != Some(&Word::from("start")) {
        println!("{}", overview(subcommand));
        return ExitCode::SUCCESS;
    }
    if parsed.is_set(&HELP) {
        println!("{}\n\n{}\nExamples:\n{}", subcommand.start, usage(subcommand), subcommand.examples);
        return ExitCode::SUCCESS;
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("cannot start the runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    let outcome = runtime.block_on(async {
        if subcommand.name == GATEWAY.name {
            run_gateway(&parsed, program).await
        } else {
            start::run(&with_special_values(parsed), program.start_log, program.announce).await
        }
    });
    if let Err(error) = outcome {
        (program.print_error)(&format!("{error:#}"));
    }
    ExitCode::FAILURE
}

/// Adds both subcommands to the manual page of the program.
pub fn describe(page: &mut Page) {
    for subcommand in [&GRPC_PROXY, &GATEWAY] {
        page.section(&format!("kvorum {} start", subcommand.name));
        page.text(subcommand.start);
        page.flags(subcommand.flags);
        page.text(&format!("Examples:\n{}", subcommand.examples));
    }
}

/// As in etcd, a limit of 0 calls does not forbid all calls.
fn with_special_values(mut parsed: Parsed) -> Parsed {
    if parsed.count(&MAX_CONCURRENT_STREAMS) == 0 {
        parsed.set(&MAX_CONCURRENT_STREAMS, MAX_CONCURRENT_STREAMS.default).expect("the default is valid");
    }
    parsed
}

fn overview(subcommand: &Subcommand) -> String {
    let Subcommand { name, about, .. } = subcommand;
    format!(
        "{about}\n\nUsage:\n  kvorum {name} [command]\n\nAvailable Commands:\n  start       Start it\n\nFlags:\n{}\n\
         Use \"kvorum {name} [command] --help\" for more information about a command.",
        usage_of_flags(&[HELP])
    )
}

fn usage(subcommand: &Subcommand) -> String {
    let flags: Vec<Flag> = subcommand.flags.iter().copied().chain([HELP]).collect();
    format!("Usage:\n  kvorum {} start [flags]\n\nFlags:\n{}", subcommand.name, usage_of_flags(&flags))
}

async fn run_gateway(parsed: &Parsed, program: &Program) -> anyhow::Result<()> {
    (program.start_log)(false);
    ineffective::warn_for_gateway(parsed);
    let found = discovered(parsed, &GATEWAY_CA_FILE).await?;
    let mut servers: Vec<Server> = found.into_iter().map(|found| found.server).collect();
    if servers.is_empty() {
        let endpoints = list(parsed, &ENDPOINTS);
        servers = endpoints.iter().map(|endpoint| Server::from_endpoint(endpoint)).collect::<Result<_, _>>()?;
    }
    if servers.is_empty() {
        bail!("no endpoints found");
    }
    let address = parsed.value(&LISTEN_ADDR);
    check_for_loop(address, &servers)?;
    let listener = listen(address).await?;
    let connections = Arc::new(Semaphore::new(connections_max(2)));
    (program.announce)();
    Arc::new(Gateway::new(servers, parsed.duration(&RETRY_DELAY))).run(listener, connections).await;
    Ok(())
}

/// Refuses an endpoint that is the gateway itself.
fn check_for_loop(address: &str, servers: &[Server]) -> anyhow::Result<()> {
    let invalid = || anyhow!("failed to validate listen address: {address}");
    let (host, port) = split_host_port(address).ok_or_else(invalid)?;
    let resolve =
        |host: &str| (host, 0).to_socket_addrs().map(|found| found.map(|found| found.ip()).collect::<Vec<_>>());
    let own = match host.is_empty() {
        true => Vec::new(),
        false => resolve(host).map_err(|_| anyhow!("failed to resolve listen host: {host}"))?,
    };
    for server in servers {
        let found = resolve(&server.host).map_err(|_| anyhow!("failed to resolve endpoint host: {}", server.host))?;
        if server.port.to_string() == port
            && let Some(same) = found.iter().find(|found| own.contains(found))
        {
            let name = server.address();
            let port = server.port;
            bail!("SRV or endpoint ({name}->{same}:{port}) should not resolve to the gateway listen addr ({address})");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_must_not_be_the_gateway_itself() {
        let check = |address, endpoint| {
            let servers = [Server::from_endpoint(endpoint).expect("valid")];
            check_for_loop(address, &servers).map_err(|error| format!("{error:#}"))
        };
        let address = "127.0.0.1:23791";
        assert_eq!(check(address, "127.0.0.1:2379"), Ok(()));
        let text = "SRV or endpoint (127.0.0.1:23791->127.0.0.1:23791) should not resolve to the gateway listen addr \
                    (127.0.0.1:23791)";
        assert_eq!(check(address, "http://127.0.0.1:23791"), Err(text.to_owned()));
        let invalid = "failed to validate listen address: foo";
        assert_eq!(check("foo", "127.0.0.1:1"), Err(invalid.to_owned()));
    }
}
