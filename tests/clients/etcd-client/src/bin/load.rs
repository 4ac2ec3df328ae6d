//! Puts the crate `etcd-client` under the load that `kvorum-bench compare-clients` measures. Every client in that
//! comparison has such a program. Usage: `load ENDPOINTS CASE SECONDS CONCURRENCY`. It prints `ready` after set-up,
//! `begin` when it starts to count, and `end` with the counts. Then it waits until its stdin is closed, so that its CPU
//! time can be read. It must do what a normal program with this client does, and no more.

use std::error::Error;
use std::future::Future;
use std::io::Read;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use etcd_client::{Client, ConnectOptions};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

const KEYS: usize = 10_000;
const KEY_STEP: usize = 7_919;
const VALUE_BYTES: usize = 256;
const WATCHED_KEY: &str = "load/watched";
/// Bounds every request, in every program that is compared.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, case, seconds, concurrency] = arguments.as_slice() else {
        return Err("usage: load ENDPOINTS CASE SECONDS CONCURRENCY".into());
    };
    let time = Duration::from_secs_f64(seconds.parse()?);
    let concurrency = concurrency.parse()?;
    let endpoints: Vec<&str> = endpoints.split(',').collect();
    let options = ConnectOptions::new().with_connect_timeout(CALL_TIMEOUT).with_timeout(CALL_TIMEOUT);
    let client = Client::connect(&endpoints, Some(options)).await?;
    match case.as_str() {
        "put" => closed_loop(&client, put, time, concurrency).await?,
        "get" => closed_loop(&client, get, time, concurrency).await?,
        "watch" => watch(client, time, concurrency).await?,
        "failover-put" => failover(client, put, time).await?,
        "failover-get" => failover(client, get, time).await?,
        _ => return Err(format!("no case {case}").into()),
    }
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

type Call = for<'a> fn(&'a mut Client, usize) -> Pin<Box<dyn Future<Output = Outcome> + Send + 'a>>;

fn key(number: usize) -> String {
    format!("load/{:08}", number * KEY_STEP % KEYS)
}

fn put(client: &mut Client, number: usize) -> Pin<Box<dyn Future<Output = Outcome> + Send + '_>> {
    Box::pin(async move {
        client.put(key(number), &[b'v'; VALUE_BYTES][..], None).await?;
        Ok(())
    })
}

fn get(client: &mut Client, number: usize) -> Pin<Box<dyn Future<Output = Outcome> + Send + '_>> {
    Box::pin(async move {
        client.get(key(number), None).await?;
        Ok(())
    })
}

/// Keeps `concurrency` requests in flight: first a warm-up, then `time` during which latencies are recorded.
async fn closed_loop(client: &Client, call: Call, time: Duration, concurrency: usize) -> Outcome {
    call(&mut client.clone(), 0).await?;
    println!("ready");
    let recording = Arc::new(AtomicBool::new(false));
    let stopping = Arc::new(AtomicBool::new(false));
    let mut workers = Vec::new();
    for worker in 0..concurrency {
        let mut client = client.clone();
        let recording = Arc::clone(&recording);
        let stopping = Arc::clone(&stopping);
        workers.push(tokio::spawn(async move {
            let mut latencies: Vec<u32> = Vec::new();
            let mut number = worker;
            while !stopping.load(Ordering::Relaxed) {
                let began = Instant::now();
                call(&mut client, number).await?;
                if recording.load(Ordering::Relaxed) {
                    latencies.push(began.elapsed().as_micros() as u32);
                }
                number += concurrency;
            }
            Outcome::Ok(latencies)
        }));
    }
    tokio::time::sleep(warm_up(time)).await;
    println!("begin");
    let began = Instant::now();
    recording.store(true, Ordering::Relaxed);
    tokio::time::sleep(time).await;
    recording.store(false, Ordering::Relaxed);
    let elapsed = began.elapsed();
    stopping.store(true, Ordering::Relaxed);
    let mut all = Vec::new();
    for worker in workers {
        all.extend(worker.await??);
    }
    all.sort_unstable();
    let share = |percent: usize| all.get(all.len() * percent / 100).ok_or("no request succeeded");
    let p50 = share(50)?;
    let p99 = share(99)?;
    println!("end count={} seconds={} p50_us={p50} p99_us={p99}", all.len(), elapsed.as_secs_f64());
    Ok(())
}

/// Counts the events that `watches` watchers of one key receive.
async fn watch(mut client: Client, time: Duration, watches: usize) -> Outcome {
    let events = Arc::new(AtomicU64::new(0));
    for _ in 0..watches {
        let mut answers = client.watch(WATCHED_KEY, None).await?;
        if !answers.message().await?.is_some_and(|created| created.created()) {
            return Err("a watch was not created".into());
        }
        let events = Arc::clone(&events);
        tokio::spawn(async move {
            while let Ok(Some(answer)) = answers.message().await {
                events.fetch_add(answer.events().len() as u64, Ordering::Relaxed);
            }
        });
    }
    println!("ready");
    tokio::time::sleep(warm_up(time)).await;
    println!("begin");
    let before = events.load(Ordering::Relaxed);
    let began = Instant::now();
    tokio::time::sleep(time).await;
    let count = events.load(Ordering::Relaxed) - before;
    let elapsed = began.elapsed();
    println!("end count={count} seconds={}", elapsed.as_secs_f64());
    Ok(())
}

/// Sends one request at a time while members are killed, and prints the longest time without a success.
async fn failover(mut client: Client, call: Call, time: Duration) -> Outcome {
    for number in 0..100 {
        call(&mut client, number).await?;
    }
    println!("ready\nbegin");
    let began = Instant::now();
    let mut last = began;
    let mut longest = Duration::ZERO;
    let mut count = 0_u64;
    let mut failed = 0_u64;
    for number in 0.. {
        if began.elapsed() >= time {
            break;
        }
        if call(&mut client, number).await.is_err() {
            failed += 1;
            continue;
        }
        count += 1;
        longest = longest.max(last.elapsed());
        last = Instant::now();
    }
    longest = longest.max(last.elapsed());
    let seconds = began.elapsed().as_secs_f64();
    println!("end count={count} seconds={seconds} failed={failed} longest_us={}", longest.as_micros());
    Ok(())
}

fn warm_up(time: Duration) -> Duration {
    (time / 4).min(Duration::from_secs(1))
}
