//! The binary `kvorum`: parses the command line, sets up logging, and starts the server or a proxy. Exit codes are etcd's: 2 for a
//! command line that cannot be parsed, 1 for invalid settings.

mod demo;
mod greeting;
mod systemd;

use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;

use kvorum_base::manual;
use kvorum_server::config::{self, Command, Config, Failure, Notice};
use kvorum_server::log::{self, Level, LogConfig, Value};
use kvorum_server::member::core::lifecycle::Lifecycle;
use kvorum_server::start::Running;
use rustix::process::{Signal, getpid, kill_process};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    log::report_panics();
    let code = run_command();
    log::flush();
    code
}

fn run_command() -> ExitCode {
    let arguments: Vec<String> = std::env::args_os().skip(1).map(|text| text.to_string_lossy().into_owned()).collect();
    let environment: Vec<(String, String)> = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()))
        .collect();
    kvorum_dns::look_up_without_libraries();
    match arguments.split_first() {
        Some((first, [])) if first == manual::REQUEST => return print(&manual_page()),
        Some((first, rest)) if first == "demo-cluster" => return demo::run(rest),
        Some((first, _)) if first == "gateway" || first == "grpc-proxy" => return run_proxy(&arguments),
        _ => {}
    }
    match config::parse(&arguments, &environment) {
        Ok(Command::Version) => print(&config::version_text()),
        Ok(Command::Help) => {
            eprint!("{}", config::USAGE);
            print(&config::flags_text())
        }
        Ok(Command::Serve { config, notices }) => {
            kvorum_server::start::descriptors::raise();
            serve(&config, &notices)
        }
        Err(Failure::Usage { message }) => {
            eprint!("{}", greeting::usage_error(&message));
            ExitCode::from(2)
        }
        Err(Failure::Refused { message, notices, log }) => {
            start_log(&log);
            announce(&notices);
            log::emit(Level::Warn, "failed to verify flags", &with_hint(message, None));
            ExitCode::FAILURE
        }
        Err(Failure::Fatal { message, fields, notices }) => {
            start_log(&LogConfig::default());
            announce(&notices);
            log::emit(Level::Fatal, &message, &fields);
            ExitCode::FAILURE
        }
    }
}

fn manual_page() -> String {
    let mut page = config::manual_page();
    kvorum_proxy::command::describe(&mut page);
    page.section("SEE ALSO");
    page.text("kvorumctl(1), kvorumutl(1)");
    page.finish()
}

fn run_proxy(arguments: &[String]) -> ExitCode {
    kvorum_server::start::descriptors::raise();
    let start_log = |is_debug| {
        let level = if is_debug { Level::Debug } else { Level::Info };
        // Standard error, the only output, cannot fail to open.
        start_log(&LogConfig { level, ..LogConfig::default() });
        let arguments: Vec<String> = std::env::args_os().map(|text| text.to_string_lossy().into_owned()).collect();
        log::emit(Level::Info, "Running: ", &[("args", Value::List(arguments))]);
    };
    let program =
        kvorum_proxy::command::Program { start_log, print_error: log::print_error, announce: systemd::notify };
    kvorum_proxy::command::run(arguments, &program)
}

fn serve(config: &Config, notices: &[Notice]) -> ExitCode {
    if !start_log(&config.log) {
        return ExitCode::FAILURE;
    }
    announce(notices);
    let arguments: Vec<String> = std::env::args_os().map(|text| text.to_string_lossy().into_owned()).collect();
    log::emit(Level::Info, "Running: ", &[("args", Value::List(config::without_secrets(&arguments)))]);
    log::emit(Level::Info, "starting an etcd server", &config.log_fields());
    greeting::show_start(config);
    match kvorum_server::start::begin(config) {
        Ok(running) => {
            greeting::show_when_ready(&running, config);
            run(running)
        }
        Err(error) => {
            log::emit(Level::Fatal, "failed to start", &with_hint(error.to_string(), Some(config)));
            ExitCode::FAILURE
        }
    }
}

fn with_hint(error: String, config: Option<&Config>) -> Vec<(&'static str, Value)> {
    let hint = greeting::hint(&error, config);
    std::iter::once(("error", Value::Text(error))).chain(hint.map(|hint| ("hint", Value::Text(hint)))).collect()
}

/// Runs until a signal or a failure, then shuts down cleanly.
fn run(mut running: Running) -> ExitCode {
    let lifecycle = Arc::clone(&running.core().lifecycle);
    systemd::notify_when_ready(Arc::clone(&lifecycle), Arc::clone(&running.core().records.turns));
    let signals = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let signals = match signals {
        Ok(runtime) => runtime,
        Err(error) => {
            log::emit(Level::Fatal, "cannot handle signals", &[("error", Value::Text(error.to_string()))]);
            return ExitCode::FAILURE;
        }
    };
    let signal = signals.block_on(wait_for_stop_request(&lifecycle));
    running.stop();
    match running.wait() {
        Ok(()) => {
            log::emit(Level::Info, "closed etcd server", &[]);
            if let Some(signal) = signal {
                log::flush();
                end_by(signal);
            }
            ExitCode::SUCCESS
        }
        Err(reason) => {
            log::emit(Level::Fatal, "the member stopped", &[("error", Value::Text(reason))]);
            ExitCode::FAILURE
        }
    }
}

/// Ends the process by the signal that it received, as etcd does, so that its parent sees which one that was: a shell
/// reports status 143 for SIGTERM. Returns if this is process 1, which the kernel protects from signals.
#[allow(unsafe_code)]
fn end_by(signal: Signal) {
    if std::process::id() == 1 {
        return;
    }
    // SAFETY: this restores the default action, which runs no code of this program.
    unsafe { libc::signal(signal.as_raw(), libc::SIG_DFL) };
    // If this fails, the process ends with status 0.
    let _ended = kill_process(getpid(), signal);
}

/// Returns the signal, or `None` if the member stops for another reason.
async fn wait_for_stop_request(lifecycle: &Lifecycle) -> Option<Signal> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut stop = lifecycle.watch_stop();
    let (Ok(mut terminate), Ok(mut interrupt)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        log::emit(Level::Warn, "cannot handle signals; stopping", &[]);
        return None;
    };
    let (signal, name) = tokio::select! {
        _ = terminate.recv() => (Signal::TERM, "terminated"),
        _ = interrupt.recv() => (Signal::INT, "interrupt"),
        _ = stop.wait_for(|stopping| *stopping) => return None,
    };
    log::emit(Level::Info, "received signal; shutting down", &[("signal", Value::text(name))]);
    Some(signal)
}

/// Sets up logging. Returns false, after reporting the error on standard error, if an output cannot be opened.
fn start_log(log: &LogConfig) -> bool {
    match log::init(log) {
        Ok(()) => true,
        Err(error) => {
            log::emit(Level::Warn, "failed to verify flags", &[("error", Value::Text(error))]);
            false
        }
    }
}

fn announce(notices: &[Notice]) {
    for notice in notices {
        log::emit(notice.level, &notice.message, &notice.fields);
    }
}

/// Prints to standard output; does not panic if it is closed.
fn print(text: &str) -> ExitCode {
    match std::io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}
