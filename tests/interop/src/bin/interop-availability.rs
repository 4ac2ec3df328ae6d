//! `cargo xtask availability`: compares what the same events cost the clients of etcd, of the last release and of this
//! build.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvorum_interop::availability::comparison::{Comparison, Contender};
use kvorum_interop::availability::cost::CLIENTS;
use kvorum_interop::availability::schedule::{ROUNDS_PER_CYCLE, Round};
use kvorum_interop::availability::{self, Setup, report};
use kvorum_interop::programs::Programs;
use kvorum_interop::releases::Release;
use kvorum_testkit::tools;

const USAGE: &str = "usage: cargo xtask availability [OPTION...]

  --seed S           the seed of the first round; each further round has the next (default: from the clock)
  --rounds N         how many rounds to run (default: enough for every event, also while one member is down)
  --runs N           in how many runs of a round a difference must show (default: 4)
  --jobs N           how many rounds run at the same time (default: one for each core)
  --list             only print the events of each round
  --programs FOLDER  kvorum, kvorumctl and kvorumutl (default: those of the workspace)
  --before FOLDER    the programs of the last release (default: built from the git history)
  --etcd FOLDER      etcd, etcdctl and etcdutl (default: 3.7 from PATH, or built with Go)";

/// After this time, a cluster that has not recovered needs a command.
const TIMEOUT: Duration = Duration::from_secs(20);

struct Options {
    seeds: Range<u64>,
    runs: usize,
    jobs: usize,
    only_lists: bool,
    build: Option<Programs>,
    release: Option<Programs>,
    etcd: Option<Programs>,
}

struct Benchmark {
    build: Programs,
    release: Programs,
    etcd: Programs,
    go_client: PathBuf,
    logs: PathBuf,
}

fn main() -> ExitCode {
    match parse(std::env::args().skip(1)).and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut seed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut rounds = ROUNDS_PER_CYCLE;
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    let mut options = Options { seeds: 0..0, runs: 4, jobs, only_lists: false, build: None, release: None, etcd: None };
    while let Some(flag) = arguments.next() {
        if flag == "--list" {
            options.only_lists = true;
            continue;
        }
        let value = arguments.next().ok_or(USAGE)?;
        let programs = || Programs::in_folder(Path::new(&value)).map(Some);
        match (flag.as_str(), value.parse::<u64>()) {
            ("--seed", Ok(number)) => seed = number,
            ("--rounds", Ok(number @ 1..)) => rounds = number,
            ("--runs", Ok(number @ 1..)) => options.runs = number as usize,
            ("--jobs", Ok(number @ 1..)) => options.jobs = number as usize,
            ("--programs", _) => options.build = programs()?,
            ("--before", _) => options.release = programs()?,
            ("--etcd", _) => options.etcd = programs()?,
            _ => return Err(USAGE.to_owned()),
        }
    }
    Ok(Options { seeds: seed..seed.checked_add(rounds).ok_or("the seed is too large")?, ..options })
}

fn run(options: Options) -> Result<(), String> {
    let Options { seeds, runs, jobs, .. } = options;
    if options.only_lists {
        seeds.for_each(|seed| println!("Seed {seed}, {}", Round::of_seed(seed)));
        return Ok(());
    }

    eprintln!("Programs that are missing are built first, which takes minutes.");
    let benchmark = Benchmark {
        go_client: tools::go_program("availability")?,
        etcd: options.etcd.map_or_else(Programs::of_etcd, Ok)?,
        build: options.build.unwrap_or_else(Programs::of_workspace),
        release: options.release.map_or_else(|| Release::previous().programs(), Ok)?,
        logs: tools::target_folder().join("availability"),
    };
    let Benchmark { build, release, etcd, logs, .. } = &benchmark;
    println!("Comparing {} with {} and {}.", build.version()?, release.version()?, etcd.version()?);
    println!("The seeds are {} to {}, and the logs are in {}.", seeds.start, seeds.end - 1, logs.display());
    println!("Pairs of figures are those of {}.\n", CLIENTS.join(" / "));

    let comparisons = benchmark.compare_all(seeds, runs, jobs);
    println!("{}", report::summary(&comparisons));
    if comparisons.iter().any(|comparison| !comparison.findings.is_empty() || !comparison.errors.is_empty()) {
        return Err("Repeat a round with: cargo xtask availability --seed S --rounds 1".to_owned());
    }
    Ok(())
}

impl Benchmark {
    /// Prints each round when it has ended.
    fn compare_all(&self, seeds: Range<u64>, runs: usize, jobs: usize) -> Vec<Comparison> {
        let waiting = Mutex::new(seeds.clone());
        let work = || -> Vec<Comparison> {
            let comparisons = std::iter::from_fn(|| waiting.lock().ok()?.next()).map(|seed| self.compare(seed, runs));
            comparisons.inspect(|comparison| println!("{}", report::round(comparison))).collect()
        };
        let mut comparisons: Vec<Comparison> = std::thread::scope(|scope| {
            let threads: Vec<_> = seeds.take(jobs).map(|_| scope.spawn(work)).collect();
            threads.into_iter().flat_map(|thread| thread.join().expect("the panics of rounds are caught")).collect()
        });
        comparisons.sort_by_key(|comparison| comparison.seed);
        comparisons
    }

    fn compare(&self, seed: u64, runs: usize) -> Comparison {
        Comparison::of(seed, runs, |round, contender, run| {
            let logs = self.logs.join(format!("{seed}/{contender} {run}").replace(' ', "-"));
            // testkit panics if a member does not stop, for example. The other rounds keep their results.
            let costs = std::panic::catch_unwind(|| availability::run(round, &self.setup(contender), &logs));
            costs.unwrap_or_else(|_| Err("the round has panicked; see above".to_owned()))
        })
    }

    /// Only this build has an earlier release to upgrade from. For the others, an upgrade is a rolling restart.
    fn setup(&self, contender: Contender) -> Setup {
        let (before, programs) = match contender {
            Contender::Etcd => (&self.etcd, &self.etcd),
            Contender::Release | Contender::ReleaseWithRepair => (&self.release, &self.release),
            Contender::Build | Contender::BuildWithRepair => (&self.release, &self.build),
        };
        Setup {
            programs: programs.clone(),
            before_upgrade: before.server.clone(),
            has_auto_repair: matches!(contender, Contender::ReleaseWithRepair | Contender::BuildWithRepair),
            go_client: self.go_client.clone(),
            timeout: TIMEOUT,
        }
    }
}
