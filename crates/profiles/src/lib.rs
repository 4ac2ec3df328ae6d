//! The pages below `/debug/pprof/` (`--enable-pprof`), for `go tool pprof` and similar tools. As in etcd, any client
//! that reaches a client port may request them.
//!
//! A CPU profile has real stacks. What Go's runtime knows and this program does not, such as who allocated memory, is
//! refused with a text that says so; nothing is made up.
//!
//! [`sampler`] records the stacks, [`symbols`] finds the names of their functions, [`encoding`] writes the profile.
//! There is one timer and one record in a process, so a program must contain this crate only once.

mod encoding;
mod limits;
mod sampler;
mod symbols;

use std::collections::BTreeMap;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use tokio::sync::{Mutex, MutexGuard, oneshot};

use encoding::{Profile, Unit};
use limits::{PROFILE_SECONDS_MAX, SYMBOL_REQUEST_BYTES_MAX, SYMBOL_REQUEST_TIME};
use sampler::{Sample, Sampler};
use symbols::Symbols;

const PATH: &str = "/debug/pprof";

/// `go tool pprof` shows the text of an error only with this header.
const GO_PPROF: HeaderName = HeaderName::from_static("x-go-pprof");
const TEXT: &str = "text/plain; charset=utf-8";
const PROFILE_SECONDS_DEFAULT: u64 = 30;

/// There is one timer for profiles in a process, so a second profile is refused.
static TIMER: Mutex<()> = Mutex::const_new(());
/// Symbol tables are large, so requests for names take turns.
static SYMBOL_TABLES: Mutex<()> = Mutex::const_new(());

/// Why a page cannot be made.
#[derive(Debug, thiserror::Error)]
#[allow(dead_code, reason = "a platform has either a sampler or none")]
enum ProfileError {
    /// Go's text, for scripts that try again.
    #[error("Could not enable CPU profiling: cpu profiling already in use")]
    Busy,
    #[error("CPU profiles are only supported on Linux with x86_64 or aarch64")]
    Unsupported,
    /// The step that failed, and why.
    #[error("{0}: {1}")]
    Sampler(&'static str, std::io::Error),
    #[error(transparent)]
    NoThread(std::io::Error),
    #[error("the profiler's thread panicked; this is a bug")]
    Panicked,
}

/// Whether `path` is one of these pages, or below them.
#[must_use]
pub fn has_page(path: &str) -> bool {
    path.strip_prefix(PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Answers a request for a page. Dropping the future ends a profile that is being recorded.
pub async fn respond<E>(request: &Parts, body: impl Stream<Item = Result<Bytes, E>> + Unpin) -> Response<Bytes> {
    let body = collect(body).await;
    let path = request.uri.path().strip_prefix(PATH).unwrap_or_default();
    let query = request.uri.query().unwrap_or_default();
    let parameter = |name: &str| {
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        pairs.into_iter().find(|(key, _)| *key == name).map(|(_, value)| value)
    };
    match path.trim_start_matches('/') {
        "" => answer("text/html; charset=utf-8", INDEX),
        "profile" => cpu_profile(parameter("seconds")).await,
        "goroutine" | "threadcreate" => {
            let threads = thread_counts();
            if parameter("debug").is_some_and(|debug| debug != "0") {
                let lines: String = threads.iter().map(|(name, count)| format!("{count} {name}\n")).collect();
                return answer(TEXT, format!("threads by name:\n{lines}"));
            }
            let mut profile = Profile::new(&[Unit { kind: "goroutine", unit: "count" }], SystemTime::now());
            for (name, count) in threads {
                profile.add_named(&name, count);
            }
            download("goroutine", profile)
        }
        "cmdline" => {
            let arguments: Vec<String> = std::env::args_os().map(|text| text.to_string_lossy().into_owned()).collect();
            answer(TEXT, arguments.join("\0"))
        }
        "symbol" => {
            let addresses = if request.method == Method::POST { &body } else { query.as_bytes() };
            let addresses = String::from_utf8_lossy(addresses).into_owned();
            let names = in_thread("symbols", SYMBOL_TABLES.lock().await, move |_| Ok(symbol_names(&addresses)));
            names.await.map_or_else(fail, |names| answer(TEXT, names))
        }
        "heap" | "allocs" => refuse(
            "this server does not record which code allocates memory; see process_resident_memory_bytes in /metrics",
        ),
        "trace" => refuse("there are no execution traces of Go's scheduler; use /debug/pprof/profile"),
        "block" | "mutex" => refuse("this server does not record waits for locks; use /debug/pprof/profile"),
        _ => failure(StatusCode::NOT_FOUND, "Unknown profile"),
    }
}

/// Reads a short request body; what is too long or comes too late is ignored.
async fn collect<E>(mut body: impl Stream<Item = Result<Bytes, E>> + Unpin) -> Vec<u8> {
    let mut collected = Vec::new();
    let read = async {
        while let Some(Ok(data)) = body.next().await {
            if collected.len() + data.len() > SYMBOL_REQUEST_BYTES_MAX {
                break;
            }
            collected.extend_from_slice(&data);
        }
    };
    drop(tokio::time::timeout(SYMBOL_REQUEST_TIME, read).await);
    collected
}

const INDEX: &str = "<html><head><title>/debug/pprof/</title></head><body>\n\
    <p>Profiles, for <code>go tool pprof URL</code>:</p>\n<ul>\n\
    <li><a href='/debug/pprof/profile?seconds=10'>profile</a>: where the server spends CPU time</li>\n\
    <li><a href='/debug/pprof/goroutine?debug=1'>goroutine</a>: the threads</li>\n\
    <li><a href='/debug/pprof/cmdline'>cmdline</a>: the command line</li>\n\
    <li>symbol: names of functions by address</li>\n</ul></body></html>\n";

/// For what this program cannot give.
fn refuse(reason: &str) -> Response<Bytes> {
    failure(StatusCode::NOT_IMPLEMENTED, reason)
}

async fn cpu_profile(seconds: Option<&str>) -> Response<Bytes> {
    // As in Go, anything that is not a positive number means the default.
    let seconds = seconds.and_then(|text| text.parse().ok()).filter(|seconds| *seconds > 0);
    let seconds = seconds.unwrap_or(PROFILE_SECONDS_DEFAULT);
    if seconds > PROFILE_SECONDS_MAX {
        return failure(StatusCode::BAD_REQUEST, &format!("a profile may take at most {PROFILE_SECONDS_MAX} seconds"));
    }
    let Ok(timer) = TIMER.try_lock() else { return fail(ProfileError::Busy) };
    let profile = in_thread("profiler", timer, move |wait| record(seconds, wait));
    profile.await.map_or_else(fail, |profile| download("profile", profile))
}

fn record(seconds: u64, wait: &dyn Fn(Duration)) -> Result<Profile, ProfileError> {
    let began = SystemTime::now();
    let sampler = Sampler::start()?;
    wait(Duration::from_secs(seconds));
    let samples = sampler.stop();
    let threads: BTreeMap<u64, String> = threads().collect();
    let nanoseconds = sampler::PERIOD.as_nanos() as i64;
    let units = [Unit { kind: "samples", unit: "count" }, Unit { kind: "cpu", unit: "nanoseconds" }];
    let mut profile = Profile::new(&units, began);
    profile.set_period(nanoseconds, began.elapsed().unwrap_or_default());
    let mut symbols = Symbols::of_this_process();
    for Sample { thread_id, stack } in samples {
        let thread = threads.get(&thread_id).map_or("(ended)", String::as_str);
        profile.add_stack(thread, &stack, &[1, nanoseconds], &mut symbols);
    }
    Ok(profile)
}

/// Runs work that takes long on a thread of its own, which holds `turn` until it is done. The argument of `work` waits,
/// but not longer than the client does.
async fn in_thread<T: Send + 'static>(
    name: &str,
    turn: MutexGuard<'static, ()>,
    work: impl FnOnce(&dyn Fn(Duration)) -> Result<T, ProfileError> + Send + 'static,
) -> Result<T, ProfileError> {
    let (done, result) = oneshot::channel();
    let (_request, client) = sync_channel::<()>(0);
    let run = move || {
        let wait = |time| {
            // Nothing is sent; the other end is dropped with the request.
            let _ended = client.recv_timeout(time);
        };
        let result = work(&wait);
        drop(turn);
        // An error means that the client is gone.
        let _gone = done.send(result);
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map_err(ProfileError::NoThread)?;
    result.await.unwrap_or(Err(ProfileError::Panicked))
}

/// The threads of this process, with their names.
fn threads() -> impl Iterator<Item = (u64, String)> {
    let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    tasks.filter_map(|task| {
        let name = std::fs::read_to_string(task.path().join("comm")).ok()?;
        Some((task.file_name().to_str()?.parse().ok()?, name.trim_end().to_owned()))
    })
}

/// The number of threads that have each name.
fn thread_counts() -> BTreeMap<String, i64> {
    let mut counts = BTreeMap::new();
    threads().for_each(|(_, name)| *counts.entry(name).or_insert(0) += 1);
    counts
}

/// Answers addresses such as `0x1+0x2` with a line for each that has a name. Without any, says that there are names.
fn symbol_names(addresses: &str) -> String {
    let mut text = "num_symbols: 1\n".to_owned();
    let mut symbols = None;
    for address in addresses.split('+').filter(|address| !address.is_empty()) {
        let number = u64::from_str_radix(address.trim().trim_start_matches("0x"), 16).ok();
        let symbols = symbols.get_or_insert_with(Symbols::of_this_process);
        if let Some(name) = number.and_then(|number| symbols.symbol(number)) {
            text.push_str(&format!("{address} {}\n", symbols::readable(&name)));
        }
    }
    text
}

fn download(name: &str, profile: Profile) -> Response<Bytes> {
    let mut response = answer("application/octet-stream", profile.into_gzip());
    let disposition = HeaderValue::from_str(&format!("attachment; filename=\"{name}\""));
    response.headers_mut().insert(CONTENT_DISPOSITION, disposition.expect("the names are plain text"));
    response
}

fn answer(content_type: &'static str, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    response
}

fn fail(error: ProfileError) -> Response<Bytes> {
    failure(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string())
}

fn failure(status: StatusCode, reason: &str) -> Response<Bytes> {
    let mut response = answer(TEXT, format!("{reason}\n"));
    *response.status_mut() = status;
    response.headers_mut().insert(GO_PPROF, HeaderValue::from_static("1"));
    response
}
