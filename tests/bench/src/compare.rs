//! `kvorum-bench compare`: runs the cases on all servers in turn and prints the report. If a case fails on one server,
//! the others still run.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kvorum_testkit::profile::Profile;
use kvorum_testkit::slow_disk::SyncTime;
use kvorum_testkit::usage;

use crate::cases::{self, Case};
use crate::extras::Extras;
use crate::figures::{Figure, Row};
use crate::report::{self, Report};
use crate::search::{self, Search};
use crate::server::Program;
use crate::start_line::StartLine;
use crate::trial::Trial;
use crate::width;

const SECONDS_DEFAULT: f64 = 5.0;
const RUNS_DEFAULT: usize = 3;
/// How often a disturbed run is repeated with `--others-max`.
const ATTEMPTS_MAX: usize = 8;
const KEYS_DEFAULT: u64 = 1_000_000;

pub struct Options {
    programs: Vec<Program>,
    pub cases: Vec<&'static Case>,
    seconds: f64,
    runs: usize,
    keys: u64,
    folder: PathBuf,
    markdown: bool,
    /// Whether both servers are Kvorum, so that small differences matter.
    differences: bool,
    together: bool,
    others_share_max: f64,
    /// How many random combinations are tried in place of the cases.
    search: Option<usize>,
    /// How many mixes of loads are tried on members with little memory, in place of the cases.
    memory_search: Option<usize>,
    /// Beside how many floods a quiet client is compared, in place of the cases.
    floods: Option<usize>,
    /// The parts whose features are compared, in place of the cases.
    width: Option<Vec<width::Part>>,
    seed: u64,
}

/// Runs the command with the arguments after its name.
pub fn run(arguments: &[String]) -> Result<(), String> {
    let options = parse(arguments)?;
    if let Some(combinations) = options.search {
        let (etcd, kvorum) = (&options.programs[0], &options.programs[1]);
        return Search { etcd, kvorum, folder: &options.folder, revisions: options.keys }
            .run(options.seed, combinations);
    }
    if let Some(mixes) = options.memory_search {
        let path = |name| options.programs.iter().find(|program| program.name == name).map(|program| &*program.path);
        return search::memory::run(path("kvorum").expect("--kvorum is needed"), path("etcd"), options.seed, mixes);
    }
    if let Some(floods) = options.floods {
        let (etcd, kvorum) = (&options.programs[0].path, &options.programs[1].path);
        return search::memory::floods::run(etcd, kvorum, options.seed, floods);
    }
    if let Some(parts) = &options.width {
        return width::run(&options.programs[0], &options.programs[1], &options.folder, options.seed, parts);
    }

    println!("{}", describe(&options));
    if options.markdown {
        print!("{}", report::MARKDOWN_HEAD);
    }
    for case in &options.cases {
        let report = run_case(case, &options);
        if options.markdown {
            print!("{}", report.markdown());
        } else {
            print!("{}", report.text());
        }
        if options.differences {
            println!("{}", report.differences());
        }
    }
    Ok(())
}

/// Runs a case on all servers in turn, as often as the options say.
pub fn run_case(case: &Case, options: &Options) -> Report {
    let mut runs: Vec<Vec<_>> = options.programs.iter().map(|_| Vec::new()).collect();
    for number in 1..=options.runs {
        let mut turns: Vec<_> = options.programs.iter().zip(&mut runs).collect();
        turns.retain(|(program, _)| case.floor || !program.floor);
        // A machine that gets slower or faster must not favour one server.
        if number % 2 == 0 {
            turns.reverse();
        }
        let turns = StartLine::for_runs(turns.len()).zip(turns);
        let run = |(start_line, (program, runs)): (StartLine, (&Program, &mut Vec<_>))| {
            let trial = Trial {
                program: program.clone(),
                folder: options.folder.clone(),
                time: Duration::from_secs_f64(options.seconds),
                keys: options.keys,
                start_line: options.together.then(|| start_line.into()),
            };
            let outcome = run_undisturbed(case, &trial, options.others_share_max);
            let brief = match &outcome {
                Ok(rows) => rows
                    .first()
                    .and_then(|row| row.figures.get(&Figure::PerSecond))
                    .map_or_else(|| "done".to_owned(), |value| format!("{}/s", Figure::PerSecond.format(*value))),
                Err(error) => format!("FAILED: {error}"),
            };
            let load = usage::load_average();
            eprintln!("{} {number}/{} {}: {brief} (load average {load})", case.name, options.runs, program.name);
            runs.push(outcome);
        };
        if options.together {
            std::thread::scope(|scope| turns.for_each(|turn| drop(scope.spawn(move || run(turn)))));
        } else {
            turns.for_each(run);
        }
    }
    let sides = options.programs.iter().map(|program| program.name.clone()).collect();
    Report { sides, runs, about: case.about.to_owned() }
}

/// Repeats a run while other processes use more than `others_share_max` of the machine, and returns the quietest run.
/// The share reported with it shows whether that was enough.
fn run_undisturbed(case: &Case, trial: &Trial, others_share_max: f64) -> Result<Vec<Row>, String> {
    let disturbed = |rows: &[Row]| {
        let shares = rows.iter().filter_map(|row| row.figures.get(&Figure::ForeignCpu).copied());
        shares.fold(0.0, f64::max)
    };
    let mut quietest = (case.run)(trial)?;
    for _ in 1..ATTEMPTS_MAX {
        if disturbed(&quietest) <= others_share_max {
            break;
        }
        let again = (case.run)(trial)?;
        if disturbed(&again) < disturbed(&quietest) {
            quietest = again;
        }
    }
    Ok(quietest)
}

fn describe(options: &Options) -> String {
    let mut lines = Vec::new();
    for program in options.programs.iter().filter(|program| !program.floor) {
        let version = Command::new(&program.path).arg("--version").output();
        let version = version.ok().map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        let version = version.as_deref().and_then(|text| text.lines().next()).unwrap_or("version unknown");
        lines.push(format!("{}: {version}", program.name));
    }
    let profile = options.programs[0].profile;
    if profile != Profile::LOCAL {
        lines.push(format!(
            "added to each sync: {}; to each round trip between members: {:?}",
            profile.sync_time, profile.round_trip
        ));
    }
    let cores = std::thread::available_parallelism().map_or(0, |cores| cores.get());
    lines.push(format!(
        "{cores} cores shared by server and load; median of {} runs of {} s; {} keys in the large case\n",
        options.runs, options.seconds, options.keys
    ));
    lines.join("\n")
}

pub fn parse(arguments: &[String]) -> Result<Options, String> {
    let mut etcd = None;
    let mut kvorum = None;
    let mut floor = true;
    let mut markdown = false;
    let mut seconds = SECONDS_DEFAULT;
    let mut runs = RUNS_DEFAULT;
    let mut keys = None;
    let mut search = None;
    let mut memory_search = None;
    let mut floods = None;
    let mut is_width = false;
    let mut seed = 1;
    let mut before = None;
    let mut extras = Extras::default();
    let mut together = false;
    let mut others_percent_max = f64::INFINITY;
    let mut folder = PathBuf::from("target/bench");
    let mut only = None;
    let mut profile = Profile::LOCAL;
    let mut sync_time = None;
    let mut rest = arguments.iter();
    while let Some(flag) = rest.next() {
        let mut value = || rest.next().ok_or_else(|| format!("{flag} needs a value"));
        match flag.as_str() {
            "--etcd" => etcd = Some(PathBuf::from(value()?)),
            "--kvorum" => kvorum = Some(PathBuf::from(value()?)),
            "--before" => before = Some(PathBuf::from(value()?)),
            "--with" => extras = Extras::parse(value()?)?,
            "--dir" => folder = PathBuf::from(value()?),
            "--only" => only = Some(value()?.as_str()),
            "--profile" => profile = Profile::named(value()?)?,
            "--sync-ms" => sync_time = Some(Duration::from_millis(number(flag, value()?)?)),
            "--seconds" => seconds = number(flag, value()?)?,
            "--runs" => runs = number(flag, value()?)?,
            "--keys" => keys = Some(number(flag, value()?)?),
            "--search" => search = Some(number(flag, value()?)?),
            "--memory-search" => memory_search = Some(number(flag, value()?)?),
            "--floods" => floods = Some(number(flag, value()?)?),
            "--seed" => seed = number(flag, value()?)?,
            "--others-max" => others_percent_max = number(flag, value()?)?,
            "--width" => is_width = true,
            "--together" => together = true,
            "--no-floor" => floor = false,
            "--markdown" => markdown = true,
            _ => return Err(format!("unknown option {flag}\n{}", crate::USAGE)),
        }
    }
    let keys = keys.unwrap_or(if search.is_some() { search::REVISIONS_DEFAULT } else { KEYS_DEFAULT });
    if (is_width || search.or(floods).is_some()) && etcd.is_none() {
        return Err("--search, --floods and --width need --etcd PATH".to_owned());
    }
    if runs == 0 || keys == 0 || !(seconds > 0.0 && seconds.is_finite()) {
        return Err("--runs, --keys and --seconds must be above 0".to_owned());
    }
    let kvorum = Program { extras, ..Program::new("kvorum", kvorum.ok_or("--kvorum PATH is needed")?) };
    let with_etcd = etcd.is_some();
    let base = match (etcd, before) {
        (Some(_), Some(_)) => return Err("--etcd and --before exclude each other".to_owned()),
        (Some(etcd), None) => Some(Program::new("etcd", etcd)),
        (None, Some(before)) => Some(Program::new("before", before)),
        (None, None) => (extras != Extras::default()).then(|| Program::new("without", &kvorum.path)),
    };
    let differences = base.is_some() && !with_etcd;
    let mut programs: Vec<Program> = base.into_iter().chain([kvorum]).collect();
    profile.sync_time = sync_time.map_or(profile.sync_time, SyncTime::Fixed);
    programs.iter_mut().for_each(|program| program.profile = profile);
    let usual_cases = if profile == Profile::LOCAL { cases::ALL } else { &[cases::cluster_steady::CASE] };
    let width = is_width.then(|| width::select(only)).transpose()?;
    let cases = only.filter(|_| !is_width).map_or_else(|| Ok(usual_cases.iter().collect()), select)?;
    if floor && with_etcd {
        let path = std::env::current_exe().map_err(|error| error.to_string())?;
        programs.push(Program { floor: true, arguments: vec!["floor".to_owned()], ..Program::new("floor", path) });
    }
    let others_share_max = others_percent_max / 100.0;
    Ok(Options {
        programs,
        cases,
        seconds,
        runs,
        keys,
        folder,
        markdown,
        differences,
        together,
        others_share_max,
        search,
        memory_search,
        floods,
        width,
        seed,
    })
}

fn select(names: &str) -> Result<Vec<&'static Case>, String> {
    let find = |name| {
        let found = cases::ALL.iter().chain(cases::BY_NAME).find(|case| case.name == name);
        found.ok_or_else(|| format!("no case {name}; `kvorum-bench list` prints all"))
    };
    names.split(',').map(find).collect()
}

pub fn number<Number: std::str::FromStr>(flag: &str, text: &str) -> Result<Number, String> {
    text.parse().map_err(|_| format!("{flag}: {text} is not a valid number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Options, String> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<String>>())
    }

    #[test]
    fn options_are_checked() {
        let options = parse_line("--etcd a --kvorum b --only txn,put-1x1 --seconds 0.5 --runs 2").expect("valid");
        let names: Vec<&str> = options.cases.iter().map(|case| case.name).collect();
        assert_eq!((names, options.runs, options.programs.len()), (vec!["txn", "put-1x1"], 2, 3));
        for wrong in [
            "--etcd a",
            "--etcd a --kvorum b --only nothing",
            "--etcd a --kvorum b --runs 0",
            "--etcd",
            "--kvorum b --search 9",
            "--kvorum b --width",
            "--etcd a --kvorum b --width --only txn",
        ] {
            assert!(parse_line(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn with_width_only_selects_parts() {
        let parts = parse_line("--etcd a --kvorum b --only json,reads --width").expect("valid").width.expect("parts");
        assert_eq!(parts.iter().map(|part| part.0).collect::<Vec<_>>(), ["json", "reads"]);
    }

    #[test]
    fn kvorum_is_compared_with_itself() {
        let sides = |line| {
            let programs = parse_line(line).expect("valid").programs.into_iter();
            let side = |program: Program| format!("{} {}", program.path.display(), program.extras != Extras::default());
            programs.map(side).collect::<Vec<_>>()
        };
        assert_eq!(sides("--kvorum b --with audit,console"), ["b false", "b true"]);
        assert_eq!(sides("--before a --kvorum b"), ["a false", "b false"]);
        assert_eq!(sides("--kvorum b --only consoles"), ["b false"]);
        assert!(parse_line("--kvorum b --with nothing").is_err());
    }

    #[test]
    fn case_names_are_unique() {
        let names: std::collections::HashSet<&str> = cases::ALL.iter().map(|case| case.name).collect();
        assert_eq!(names.len(), cases::ALL.len());
    }
}
