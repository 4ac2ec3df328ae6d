//! Puts `kvorum-client` under the load that `kvorum-bench compare-clients` measures; every compared client has an
//! equivalent program. Usage: `client-load ENDPOINTS CASE SECONDS CONCURRENCY`. It prints `ready` when it is set up,
//! `begin` when it starts to count, and `end` with the results. Then it waits for the end of its stdin, so that its CPU
//! time can be read. It must do what a program with this client does, and no more.

use std::error::Error;
use std::future::Future;
use std::io::Read;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvorum_client::cache::Cache;
use kvorum_client::{Client, Config};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

const KEYS: usize = 10_000;
const KEY_STEP: usize = 7_919;
const CACHE_KEY_STEP: usize = 618_041;
const CACHE_TIMEOUT: Duration = Duration::from_secs(60);
const VALUE_BYTES: usize = 256;
const WATCHED_KEY: &str = "load/watched";
/// The deadline of every request, the same in all compared programs.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, case, seconds, concurrency] = arguments.as_slice() else {
        return Err("usage: client-load ENDPOINTS CASE SECONDS CONCURRENCY".into());
    };
    let time = Duration::from_secs_f64(seconds.parse()?);
    let concurrency = concurrency.parse()?;
    let config = Config::new(endpoints).dial_timeout(CALL_TIMEOUT).request_timeout(CALL_TIMEOUT);
    let client = Client::connect_with(config).await?;
    match case.as_str() {
        "put" => closed_loop(&client, put, time, concurrency).await?,
        "get" => closed_loop(&client, get, time, concurrency).await?,
        "watch" => watch(&client, time, concurrency).await?,
        "cache" => cache(&client, time, concurrency).await?,
        "failover-put" => failover(&client, put, time).await?,
        "failover-get" => failover(&client, get, time).await?,
        _ => return Err(format!("no case {case}").into()),
    }
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

type Call = for<'a> fn(&'a Client, usize) -> Pin<Box<dyn Future<Output = Outcome> + Send + 'a>>;

fn key(number: usize) -> String {
    format!("load/{:08}", number * KEY_STEP % KEYS)
}

fn put(client: &Client, number: usize) -> Pin<Box<dyn Future<Output = Outcome> + Send + '_>> {
    Box::pin(async move {
        client.put(key(number), [b'v'; VALUE_BYTES]).await?;
        Ok(())
    })
}

fn get(client: &Client, number: usize) -> Pin<Box<dyn Future<Output = Outcome> + Send + '_>> {
    Box::pin(async move {
        client.get(key(number)).await?;
        Ok(())
    })
}

/// Keeps `concurrency` requests in flight: first unrecorded to warm up, then for `time`.
async fn closed_loop(client: &Client, call: Call, time: Duration, concurrency: usize) -> Outcome {
    call(client, 0).await?;
    println!("ready");
    let recording = Arc::new(AtomicBool::new(false));
    let stopping = Arc::new(AtomicBool::new(false));
    let mut workers = Vec::new();
    for worker in 0..concurrency {
        let client = client.clone();
        let recording = Arc::clone(&recording);
        let stopping = Arc::clone(&stopping);
        workers.push(tokio::spawn(async move {
            let mut latencies: Vec<u32> = Vec::new();
            let mut number = worker;
            while !stopping.load(Ordering::Relaxed) {
                let began = Instant::now();
                call(&client, number).await?;
                if recording.load(Ordering::Relaxed) {
                    latencies.push(u32::try_from(began.elapsed().as_micros()).unwrap_or(u32::MAX));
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
    let share = |percent: usize| all.get(all.len() * percent / 100).ok_or("nothing was answered");
    let p50 = share(50)?;
    let p99 = share(99)?;
    println!("end count={} seconds={} p50_us={p50} p99_us={p99}", all.len(), elapsed.as_secs_f64());
    Ok(())
}

/// Counts the events of `watches` watches of one key.
async fn watch(client: &Client, time: Duration, watches: usize) -> Outcome {
    let events = Arc::new(AtomicU64::new(0));
    for _ in 0..watches {
        let mut watch = client.watch(WATCHED_KEY).await?;
        let events = Arc::clone(&events);
        tokio::spawn(async move {
            while let Some(Ok(answer)) = watch.next().await {
                events.fetch_add(answer.events.len() as u64, Ordering::Relaxed);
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

/// Caches the keys of 43 bytes that are `cache/` and a number from 0 on, then reads them in a scattered order on
/// several threads. Every get asks the cache anew, and must find its key.
async fn cache(client: &Client, time: Duration, threads: usize) -> Outcome {
    let cache = Cache::of(&client.with_timeout(CACHE_TIMEOUT), "cache/").await?;
    let keys = cache.view()?.len();
    let read_for = |time: Duration, mut number: usize| {
        let began = Instant::now();
        let mut count = 0_u64;
        let mut key = format!("cache/{:037}", 0).into_bytes();
        while !count.is_multiple_of(1_000) || began.elapsed() < time {
            number = (number + CACHE_KEY_STEP) % keys;
            let mut rest = number;
            for digit in key.iter_mut().rev().take(7) {
                *digit = b'0' + (rest % 10) as u8;
                rest /= 10;
            }
            std::hint::black_box(cache.view()?.get(&key)?.ok_or("a key is missing")?.value[0]);
            count += 1;
        }
        Outcome::Ok(count)
    };
    println!("ready");
    read_for(warm_up(time), 0)?;
    println!("begin");
    let began = Instant::now();
    let count: Outcome<u64> = std::thread::scope(|scope| {
        let readers: Vec<_> =
            (0..threads).map(|thread| scope.spawn(move || read_for(time, thread * keys / threads))).collect();
        readers.into_iter().map(|reader| reader.join().map_err(|_| "a reader panicked")?).sum()
    });
    println!("end count={} seconds={}", count?, began.elapsed().as_secs_f64());
    // The cache must still exist when the memory is read.
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

/// Makes one request at a time while members are killed, and prints the longest time without a success.
async fn failover(client: &Client, call: Call, time: Duration) -> Outcome {
    for number in 0..100 {
        call(client, number).await?;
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
        if call(client, number).await.is_err() {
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
