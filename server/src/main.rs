//! The binary `kvorum`: parses the command line, sets up logging, and starts the server or a proxy. Exit codes are
//! etcd's: 2 for a command line that cannot be parsed, 1 for invalid settings.

mod demo;
mod greeting;
mod heap;
mod restart;
mod setup;
mod signals;
mod systemd;

use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use kvorum_base::ids::to_hex;
use kvorum_base::manual;
use kvorum_config::{self as config, Command, Config, Failure, Mistake, Notice, Rejection};
use kvorum_disk::LmdbBackend;
use kvorum_server::log::{self, Level, LogConfig, Value};
use kvorum_server::member::core::Lifecycle;
use kvorum_server::start::Running;
use kvorum_server::start::last_error;
use kvorum_server::start::progress::StartProgress;
use kvorum_server::{allocator, huge_pages};
use rustix::process::Signal;

use heap::return_freed_memory;
use signals::StopRequests;

const MEMORY_RETURN_INTERVAL: Duration = Duration::from_secs(10);

/// As much as a main thread usually has.
const START_STACK_BYTES: usize = 8 * 1024 * 1024;

#[global_allocator]
static ALLOCATOR: heap::Heap = heap::Heap;

/// Runs before the allocator's own constructor, which already touches two huge pages.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
#[used]
// SAFETY: the function makes two system calls and sets an atomic; it needs nothing that is initialized later.
#[unsafe(link_section = ".init_array.00099")]
static BEFORE_MAIN: extern "C" fn() = {
    extern "C" fn postpone_huge_pages() {
        huge_pages::postpone();
    }
    postpone_huge_pages
};

fn main() -> ExitCode {
    save_address_space();
    heap::return_small_gaps_too();
    allocator::return_freed_memory_with(return_freed_memory);
    log::report_panics();
    let code = run_command();
    log::flush();
    code
}

/// glibc reserves 64 MiB of address space for each thread that calls `malloc`, which only C libraries do here.
#[allow(unsafe_code)]
fn save_address_space() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if rustix::process::getrlimit(rustix::process::Resource::As).current.is_some() {
        // SAFETY: the call takes two numbers, and no other thread runs yet.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    }
}

async fn keep_returning_freed_memory() {
    loop {
        tokio::time::sleep(MEMORY_RETURN_INTERVAL).await;
        return_freed_memory();
    }
}

/// Does work whose allocations outlive it, such as building the index. The allocator lets other threads reuse such
/// memory only once the thread that allocated it has ended.
fn on_own_thread<T: Send>(work: impl Fn() -> T + Sync) -> T {
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().name("start".to_owned()).stack_size(START_STACK_BYTES);
        match builder.spawn_scoped(scope, &work) {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => work(),
        }
    })
}

fn run_command() -> ExitCode {
    let arguments: Vec<String> = std::env::args_os().skip(1).map(|text| text.to_string_lossy().into_owned()).collect();
    let environment: Vec<(String, String)> = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()))
        .collect();
    kvorum_net::dns::look_up_without_libraries();
    match arguments.split_first() {
        Some((first, [])) if first == manual::REQUEST => return print(&manual_page()),
        Some((first, rest)) if first == "demo-cluster" => {
            huge_pages::allow();
            return demo::run(rest);
        }
        Some((first, _)) if first == "gateway" || first == "grpc-proxy" => {
            huge_pages::allow();
            return run_proxy(&arguments);
        }
        _ if let Some(code) = setup::run(&arguments) => return code,
        _ => {}
    }
    let Some(stop_requests) = catch_signals(signals::START_WAIT_MAX) else { return ExitCode::FAILURE };
    if let Some(text) = find_invalid_text() {
        let error = format!("{text} is not UTF-8; if it is a path, give a symbolic link to it whose name is");
        log::emit(Level::Warn, "failed to verify flags", &with_hint(error, None));
        return ExitCode::FAILURE;
    }
    kvorum_server::descriptors::raise();
    let is_check = |argument: &String| matches!(argument.as_str(), "--check" | "-check" | "--check=true");
    if arguments.iter().any(is_check) && !arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        return check(&arguments.into_iter().filter(|argument| !is_check(argument)).collect::<Vec<_>>(), &environment);
    }
    match kvorum_config::parse_with_mistake(&arguments, &environment) {
        Ok(Command::Version) => print(&config::version_text()),
        Ok(Command::Help) => {
            eprint!("{}", config::USAGE);
            print(&config::flags_text())
        }
        Ok(Command::Serve { config, notices }) => {
            serve(&config, config::config_file(&arguments, &environment).as_deref(), &notices, stop_requests)
        }
        Err(Rejection { failure: Failure::Usage { message }, mistake }) => {
            eprint!("{}", greeting::usage_error(&message, mistake.as_ref()));
            ExitCode::from(2)
        }
        Err(Rejection { failure: Failure::Refused { message, notices, log }, mistake }) => {
            start_log(&log);
            announce(&notices);
            log::emit(Level::Warn, "failed to verify flags", &with_hint(message, mistake.as_ref()));
            ExitCode::FAILURE
        }
        Err(Rejection { failure: Failure::Fatal { message, fields, notices }, .. }) => {
            start_log(&LogConfig::default());
            announce(&notices);
            log::emit(Level::Fatal, &message, &fields);
            ExitCode::FAILURE
        }
    }
}

/// `None`, after logging why, if that is impossible.
fn catch_signals(timeout: Duration) -> Option<StopRequests> {
    let report =
        |error: std::io::Error| log::emit(Level::Fatal, "cannot handle signals", &with_hint(error.to_string(), None));
    StopRequests::catch(timeout).map_err(report).ok()
}

/// Names the first argument or variable of a setting that is not UTF-8. With its bytes replaced, a path would name
/// another directory.
fn find_invalid_text() -> Option<String> {
    let argument = std::env::args_os().skip(1).position(|argument| argument.to_str().is_none());
    let variable = std::env::vars_os().find_map(|(name, value)| {
        name.into_string().ok().filter(|name| value.to_str().is_none() && config::is_variable(name))
    });
    argument.map(|place| format!("argument {}", place + 1)).or(variable)
}

fn check(arguments: &[String], environment: &[(String, String)]) -> ExitCode {
    let report = kvorum_server::start::check::run(arguments, environment);
    // The exit code tells the result even if nobody reads the text.
    let _ = print(&report.to_string());
    ExitCode::from(report.exit_code())
}

fn manual_page() -> String {
    let mut page = config::manual_page();
    kvorum_proxy::command::describe(&mut page);
    page.section("SEE ALSO");
    page.text("kvorumctl(1), kvorumutl(1)");
    page.finish()
}

fn run_proxy(arguments: &[String]) -> ExitCode {
    // A proxy has nothing to finish, so any other process leaves the signals to the kernel.
    if signals::is_first_process() && catch_signals(Duration::ZERO).is_none() {
        return ExitCode::FAILURE;
    }
    kvorum_server::descriptors::raise();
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

fn serve(config: &Config, config_file: Option<&str>, notices: &[Notice], stop_requests: StopRequests) -> ExitCode {
    if !start_log(&config.log) {
        return ExitCode::FAILURE;
    }
    announce(notices);
    let arguments: Vec<String> = std::env::args_os().map(|text| text.to_string_lossy().into_owned()).collect();
    log::emit(Level::Info, "Running: ", &[("args", Value::List(config::without_secrets(&arguments)))]);
    let progress = StartProgress::default();
    if restart::is_restart() {
        progress.wait_reason.begin_repair();
    }
    let reporter = systemd::Reporter::begin(progress.clone(), restart::is_restart());
    greeting::show_start(config);
    // If that cannot be found out, the start reports why.
    announce(&config.start_lines(!kvorum_server::start::is_first_start(config).unwrap_or(true)));
    match on_own_thread(|| kvorum_server::start::launch_observed(config, &progress)) {
        Ok(running) => {
            greeting::show_when_ready(&running, config);
            let member = ("local-member-id", Value::Text(to_hex(running.core().config.member_id)));
            log::emit(Level::Info, "now serving peer/client/metrics", &[vec![member], config.url_fields()].concat());
            return_freed_memory();
            reporter.follow(running.core());
            run(running, config, stop_requests)
        }
        Err(error) => {
            let mut fields = with_hint(error.to_string(), error.mistake());
            if let Some(address) = error.address_in_use() {
                fields.push(("hint", Value::Text(greeting::hint_for_taken_address(address, config))));
            }
            if error.is_repairable() && !config.cluster.auto_repair && !config.cluster.force_new_cluster {
                fields.push(("hint", Value::Text(restart::repair_hint(&arguments, config_file, config))));
            }
            log::emit(Level::Fatal, "failed to start", &fields);
            last_error::tell_failed_start(config, &error);
            ExitCode::FAILURE
        }
    }
}

fn with_hint(error: String, mistake: Option<&Mistake>) -> Vec<(&'static str, Value)> {
    let hint = mistake.map(|mistake| greeting::hint(mistake).to_owned());
    std::iter::once(("error", Value::Text(error))).chain(hint.map(|hint| ("hint", Value::Text(hint)))).collect()
}

/// Runs until a signal, a failure or the member's request for a restart, then shuts down cleanly.
fn run(mut running: Running, config: &Config, mut stop_requests: StopRequests) -> ExitCode {
    let lifecycle = Arc::clone(&running.core().lifecycle);
    let signal = wait_for_stop_request(&lifecycle, &mut stop_requests);

    let others = last_error::others_of(&running);
    let is_damaged = running.has_found_damage();
    running.stop();
    let outcome = running.wait();
    drop(running);
    if is_damaged {
        LmdbBackend::forget_cached_pages(&config.member_paths().backend());
    }

    let signal = signal.or_else(|| stop_requests.arrived());
    let code = match outcome {
        Ok(()) => {
            log::emit(Level::Info, "closed etcd server", &[]);
            if let Some(signal) = signal {
                signals::end_by(signal);
            }
            ExitCode::SUCCESS
        }
        Err(reason) => {
            log::emit(Level::Fatal, "the member stopped", &[("error", Value::Text(reason.clone()))]);
            last_error::tell_failed_run(config, others, &reason, lifecycle.divergence.get());
            ExitCode::FAILURE
        }
    };

    // A member that needs a damaged record for a log entry fails, instead of asking for a restart.
    let has_failed_on_damage = is_damaged && lifecycle.failure().is_some() && config.cluster.auto_repair;
    let needs_restart = has_failed_on_damage || *lifecycle.watch_wants_restart().borrow();
    // Telling the other members the last error may have taken seconds.
    let signal = signal.or_else(|| stop_requests.arrived());
    if needs_restart && signal.is_none() { restart::run_again() } else { code }
}

/// Returns the signal, or `None` if the member stops for another reason.
fn wait_for_stop_request(lifecycle: &Lifecycle, stop_requests: &mut StopRequests) -> Option<Signal> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("timers open nothing");
    let mut stop = lifecycle.watch_stop();
    let mut restart = lifecycle.watch_wants_restart();
    runtime.block_on(async {
        tokio::select! {
            biased;
            signal = stop_requests.take_over() => signal,
            _ = stop.wait_for(|stopping| *stopping) => None,
            _ = restart.wait_for(|wanted| *wanted) => None,
            () = keep_returning_freed_memory() => None,
        }
    })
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
        if notice.is_about_default() || notice.is_misconfiguration() {
            log::emit_to_log_only(notice.level, &notice.message, &notice.fields);
        } else {
            log::emit(notice.level, &notice.message, &notice.fields);
        }
    }
}

/// Prints to standard output; does not panic if it is closed.
fn print(text: &str) -> ExitCode {
    match std::io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}
