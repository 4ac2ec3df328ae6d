//! `cargo xtask simulate`: runs fresh seeds until a limit is reached, or repeats one seed. The real clock only chooses
//! the first seed and measures the time; it decides nothing inside a simulation.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use kvorum_sim::options::Theme;
use kvorum_sim::{Bug, Options, Report, run};

const USAGE: &str = "usage: kvorum-sim [--seconds N | --operations N | --seeds N] [OPTIONS]
       kvorum-sim --seed S [--trace] [--archive | --restores | --lost-disks | --repairs] [--bug NAME]

Runs simulated clusters with fresh seeds, for 60 seconds unless a limit is given, or repeats seed S.
  --jobs N      use N threads (1)
  --keep-going  continue after a violation, and count the violations of each guarantee
  --theme NAME  skip seeds with other faults: Everything, Crashes, Network, Membership or Slowness
  --archive     let the members archive, destroy them all, and restore
  --restores    restore members and clusters, and roll disks back
  --lost-disks  start members on empty or damaged disks
  --repairs     empty, damage and roll back disks, and let their members return
  --bug NAME    plant a bug of tests/sim/src/bug.rs
  --trace       print every event";

/// Violations of one guarantee that are printed; more are only counted.
const VIOLATIONS_SHOWN_MAX: u64 = 5;

fn main() -> ExitCode {
    let Some(command) = parse(std::env::args().skip(1)) else {
        eprintln!("{USAGE}");
        return ExitCode::FAILURE;
    };
    let has_passed = command.seed.map_or_else(|| run_seeds(&command), |seed| run_one(&command, seed));
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

struct Command {
    limit: Limit,
    jobs: u64,
    keeps_going: bool,
    bug: Option<Bug>,
    theme: Option<Theme>,
    seed: Option<u64>,
    keeps_trace: bool,
    archives: bool,
    restores: bool,
    lost_disks: bool,
    repairs: bool,
}

impl Command {
    fn options(&self, seed: u64) -> Options {
        let options =
            Options { bug: self.bug, archives: self.archives, restores: self.restores, ..Options::from_seed(seed) };
        let options = if self.repairs { options.with_repairs() } else { options };
        if self.lost_disks { options.with_lost_disks() } else { options }
    }
}

enum Limit {
    Seconds(u64),
    Operations(u64),
    Seeds(u64),
}

#[derive(Default)]
struct Totals {
    seeds: u64,
    operations: u64,
    answered: u64,
    violations: BTreeMap<&'static str, u64>,
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Option<Command> {
    let mut command = Command {
        limit: Limit::Seconds(60),
        jobs: 1,
        keeps_going: false,
        bug: None,
        theme: None,
        seed: None,
        keeps_trace: false,
        archives: false,
        restores: false,
        lost_disks: false,
        repairs: false,
    };
    while let Some(argument) = arguments.next() {
        let mut number = || arguments.next()?.parse().ok();
        match argument.as_str() {
            "--seconds" => command.limit = Limit::Seconds(number()?),
            "--operations" => command.limit = Limit::Operations(number()?),
            "--seeds" => command.limit = Limit::Seeds(number()?),
            "--jobs" => command.jobs = number().filter(|jobs| *jobs > 0)?,
            "--seed" => command.seed = Some(number()?),
            "--keep-going" => command.keeps_going = true,
            "--archive" => command.archives = true,
            "--restores" => command.restores = true,
            "--lost-disks" => command.lost_disks = true,
            "--repairs" => command.repairs = true,
            "--trace" => command.keeps_trace = true,
            "--bug" => command.bug = Some(named(&Bug::ALL, &arguments.next()?)?),
            "--theme" => command.theme = Some(named(&Theme::ALL, &arguments.next()?)?),
            _ => return None,
        }
    }
    Some(command)
}

fn named<T: Copy + std::fmt::Debug>(all: &[T], name: &str) -> Option<T> {
    all.iter().copied().find(|one| format!("{one:?}") == name)
}

fn run_one(command: &Command, seed: u64) -> bool {
    let options = Options { keeps_trace: command.keeps_trace, ..command.options(seed) };
    let report = run(&options);
    for line in &report.trace {
        println!("{line}");
    }
    let Report { events, operations, answered, revisions, counts, trace_hash, .. } = &report;
    println!("{options:?}\n{counts:?}");
    println!(
        "{events} events, {operations} operations ({answered} answered), {revisions} revisions, trace {trace_hash:016x}"
    );
    report.violation.inspect(|violation| println!("{violation}")).is_none()
}

fn run_seeds(command: &Command) -> bool {
    let began = Instant::now();
    let first = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros() as u64);
    let next = AtomicU64::new(first);
    let totals = Mutex::new(Totals::default());
    let work = || loop {
        let options = command.options(next.fetch_add(1, Ordering::Relaxed));
        if command.theme.is_some_and(|theme| theme != options.theme) {
            continue;
        }
        let report = run(&options);
        let mut totals = totals.lock().expect("no thread panics with the lock");
        totals.add(&options, &report);
        let is_done = match command.limit {
            Limit::Seconds(seconds) => began.elapsed().as_secs() >= seconds,
            Limit::Operations(operations) => totals.operations >= operations,
            Limit::Seeds(seeds) => totals.seeds >= seeds,
        };
        if is_done || !(command.keeps_going || totals.violations.is_empty()) {
            break;
        }
    };
    std::thread::scope(|scope| (0..command.jobs).for_each(|_| drop(scope.spawn(work))));
    let Totals { seeds, operations, answered, violations } =
        totals.into_inner().expect("no thread panics with the lock");
    let verdict = if violations.is_empty() { "no violation".to_owned() } else { format!("violations: {violations:?}") };
    let seconds = began.elapsed().as_secs_f64();
    println!("{seeds} seeds from {first}: {operations} operations ({answered} answered) in {seconds:.1} s, {verdict}");
    violations.is_empty()
}

impl Totals {
    fn add(&mut self, options: &Options, report: &Report) {
        self.seeds += 1;
        self.operations += report.operations as u64;
        self.answered += report.answered as u64;
        let Some(violation) = &report.violation else { return };
        let count = self.violations.entry(violation.guarantee).or_default();
        *count += 1;
        if *count <= VIOLATIONS_SHOWN_MAX {
            println!("{violation}\nrepeat with: {}", options.command());
        }
    }
}
