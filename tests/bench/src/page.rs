//! `kvorum-bench page`: measures the tables of `docs/performance.md`, and writes each into the page as soon as it is
//! complete. A case that fails says so in its row, and the others still run.

mod rounding;
mod tables;

use std::fmt::Write;
use std::fs;
use std::path::PathBuf;
use std::time::{Instant, SystemTime};

use kvorum_base::calendar::utc_text;

use crate::compare::{self, number};
use crate::figures::Figure;
use crate::isolation::{on_one_core, on_own_thread};
use crate::report::Report;

use tables::{Base, Table};

/// Ends a table and its caption. `<!-- measured: NAME -->` begins them.
const END: &str = "<!-- end -->";

struct Options {
    page: PathBuf,
    /// What the captions call Kvorum's program.
    build: String,
    etcd: String,
    /// Passed on to `compare`.
    others: Vec<String>,
    tables: Vec<&'static Table>,
    /// Multiplies times, runs and keys.
    scale: f64,
}

/// Runs the command with the arguments after its name.
pub fn run(arguments: &[String]) -> Result<(), String> {
    let options = parse(arguments)?;
    let failed = |error: std::io::Error| format!("{}: {error}", options.page.display());
    let read = || fs::read_to_string(&options.page).map_err(failed);
    for table in &options.tables {
        replace(&read()?, table.name, "")?;
    }
    let mut incomplete = Vec::new();
    for table in &options.tables {
        let began = Instant::now();
        let reports: Vec<_> = table.cases.iter().map(|case| measure(table, case, &options)).collect();
        if !reports.iter().all(|report| report.as_ref().is_ok_and(|report| report.failures().is_empty())) {
            incomplete.push(table.name);
        }
        let text = format!("{}\n{}\n", markdown(table, &reports), caption(table, &reports, &options));
        fs::write(&options.page, replace(&read()?, table.name, &text)?).map_err(failed)?;
        eprintln!("wrote the table {} after {:.0} s", table.name, began.elapsed().as_secs_f64());
    }
    if incomplete.is_empty() {
        Ok(())
    } else {
        Err(format!("cases failed; repeat them with --only {}", incomplete.join(",")))
    }
}

/// Runs a case, and prints all its figures, of which the page shows some.
fn measure(table: &Table, case: &str, options: &Options) -> Result<Report, String> {
    let compared = compare::parse(&options.arguments(table, case))?;
    let run = || Ok(compare::run_case(compared.cases[0], &compared));
    let report = if table.base == Base::ItselfTogether { on_one_core(run) } else { on_own_thread(run) };
    report.inspect(|report| print!("{}", report.text())).inspect_err(|error| eprintln!("{case}: {error}"))
}

impl Options {
    fn arguments(&self, table: &Table, case: &str) -> Vec<String> {
        let (seconds, runs, keys) = self.scaled(table);
        let line = format!("--seconds {seconds} --runs {runs} --keys {keys} --no-floor --only {case}");
        let base: &[&str] = match table.base {
            Base::Etcd => &["--etcd", &self.etcd],
            Base::Itself => &[],
            Base::ItselfTogether => &["--together"],
        };
        line.split(' ').chain(base.iter().copied()).map(str::to_owned).chain(self.others.clone()).collect()
    }

    /// Seconds, runs and keys. A margin of error needs two runs.
    fn scaled(&self, table: &Table) -> (f64, usize, u64) {
        let runs_min = if table.base == Base::Etcd { 1 } else { 2 };
        let runs = ((table.runs as f64 * self.scale) as usize).max(runs_min);
        ((table.seconds * self.scale * 10.0).ceil() / 10.0, runs, (table.keys as f64 * self.scale).ceil() as u64)
    }
}

fn markdown(table: &Table, reports: &[Result<Report, String>]) -> String {
    let titles: Vec<&str> = table.columns.iter().map(|figure| figure.title()).collect();
    let mut text = format!("| case | load | {} |\n|---|---|{}\n", titles.join(" | "), "---|".repeat(titles.len()));
    let required = if table.required.is_empty() { table.columns } else { table.required };
    for (case, report) in table.cases.iter().zip(reports) {
        let mut add = |label: &str, cells: Vec<String>| {
            writeln!(text, "| `{case}` | {label} | {} |", cells.join(" | ")).expect("writing to a string cannot fail");
        };
        for report in report.iter() {
            for line in
                report.lines().iter().filter(|line| line.columns().iter().any(|figure| required.contains(figure)))
            {
                let cell = |&figure: &Figure| match report.difference(&line.label, figure) {
                    Some(difference) if table.base != Base::Etcd => difference.to_string(),
                    _ => rounding::two_digits(&line.pair(figure)),
                };
                add(&line.label, table.columns.iter().map(cell).collect());
            }
        }
        if !report.as_ref().is_ok_and(|report| report.failures().is_empty()) {
            add("**a run failed**", vec![String::new(); titles.len()]);
        }
    }
    text
}

/// What was measured, where, for how long, and how quiet the machine was.
fn caption(table: &Table, reports: &[Result<Report, String>], options: &Options) -> String {
    let processors = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = processors.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(": ")?.1));
    let cores = std::thread::available_parallelism().map_or(0, |cores| cores.get());
    let (seconds, runs, _) = options.scaled(table);
    let build = &options.build;
    let date = &utc_text(SystemTime::now())[..10];
    let model = model.unwrap_or("an unknown processor");
    let mut text = format!("{build}, {date}, {cores} cores of {model}, `--runs {runs} --seconds {seconds}`");
    let rows = reports.iter().flatten().flat_map(|report| report.runs.iter().flatten().flatten().flatten());
    let others = rows.filter_map(|row| row.figures.get(&Figure::ForeignCpu).copied()).reduce(f64::max);
    // Of two servers that run together, each counts the other.
    if let Some(others) = others.filter(|_| table.base != Base::ItselfTogether) {
        text += &format!(", others' CPU up to {}", Figure::ForeignCpu.format(others));
    }
    format!("*{text}.*")
}

/// The page with `text` between the comments of a table.
fn replace(page: &str, name: &str, text: &str) -> Result<String, String> {
    let begin = format!("<!-- measured: {name} -->");
    let missing = || format!("the page needs the lines {begin} and {END}");
    let (before, rest) = page.split_once(&begin).ok_or_else(missing)?;
    let (_, after) = rest.split_once(END).filter(|(old, _)| !old.contains("<!--")).ok_or_else(missing)?;
    Ok(format!("{before}{begin}\n\n{text}\n{END}{after}"))
}

fn parse(arguments: &[String]) -> Result<Options, String> {
    let mut page = None;
    let mut build = None;
    let mut etcd = None;
    let mut others = Vec::new();
    let mut tables = tables::ALL.iter().collect();
    let mut scale = 1.0;
    let mut rest = arguments.iter();
    while let Some(flag) = rest.next() {
        let value = rest.next().ok_or_else(|| format!("{flag} needs a value"))?;
        match flag.as_str() {
            "--page" => page = Some(PathBuf::from(value)),
            "--build" => build = Some(value.clone()),
            "--etcd" => etcd = Some(value.clone()),
            "--kvorum" | "--dir" => others.extend([flag.clone(), value.clone()]),
            "--only" => tables = value.split(',').map(find).collect::<Result<_, _>>()?,
            "--scale" => scale = number(flag, value)?,
            _ => return Err(format!("unknown option {flag}\n{}", crate::USAGE)),
        }
    }
    let page = page.ok_or("--page PATH is needed")?;
    let build = build.ok_or("--build NAME is needed")?;
    let options = Options { page, build, etcd: etcd.ok_or("--etcd PATH is needed")?, others, tables, scale };
    if !(scale > 0.0 && scale.is_finite()) {
        return Err("--scale must be above 0".to_owned());
    }
    for table in &options.tables {
        table.cases.iter().try_for_each(|case| compare::parse(&options.arguments(table, case)).map(drop))?;
    }
    Ok(options)
}

fn find(name: &str) -> Result<&'static Table, String> {
    let names: Vec<&str> = tables::ALL.iter().map(|table| table.name).collect();
    let found = tables::ALL.iter().find(|table| table.name == name);
    found.ok_or_else(|| format!("no table {name}; there are {}", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::Row;

    fn parse_line(line: &str) -> Result<Options, String> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<String>>())
    }

    #[test]
    fn every_table_has_valid_cases_and_a_place_in_the_page() {
        let options = parse_line("--page a --build b --etcd c --kvorum d").expect("valid");
        let page =
            fs::read_to_string(kvorum_testkit::tools::workspace_root().join("docs/performance.md")).expect("a page");
        for table in &options.tables {
            replace(&page, table.name, "").expect("a place");
        }
        assert_eq!(page.matches(END).count(), options.tables.len());
        for wrong in ["--only nothing", "--scale 0", "--scale", "--runs 1"] {
            assert!(parse_line(&format!("--page a --build b --etcd c --kvorum d {wrong}")).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_the_named_table_is_replaced() {
        let page = |a| format!("x\n<!-- measured: a -->\n\n{a}\n\n{END}\ny\n<!-- measured: b -->\n{END}\n");
        assert_eq!(replace(&page("old"), "a", "new\n"), Ok(page("new")));
        assert!(replace(&page("old"), "c", "").is_err());
        assert!(replace(&page("old").replacen(END, "", 1), "a", "").is_err(), "it would swallow the next table");
    }

    #[test]
    fn rows_show_ratios_differences_and_failures() {
        let run = |value| Ok(vec![Row::new("puts").with(Figure::PerSecond, value), Row::new("left out")]);
        let report = |second| {
            let runs = vec![vec![run(100.0), run(200.0)], vec![run(110.0), second]];
            Ok(Report { sides: vec!["a".to_owned(), "b".to_owned()], runs, about: String::new() })
        };
        let table = Table { cases: &["x", "y"], columns: &[Figure::PerSecond], ..tables::ALL[0] };
        let expected = "| case | load | per second |\n|---|---|---|\n| `x` | puts | 150 → 170 (1.1x) |\n\
                        | `y` | puts | 150 → 110 (0.73x) |\n| `y` | **a run failed** |  |\n";
        assert_eq!(markdown(&table, &[report(run(220.0)), report(Err("no".to_owned()))]), expected);
        let text = markdown(&Table { base: Base::Itself, ..table }, &[report(run(220.0))]);
        assert!(text.ends_with("| `x` | puts | +10.0 ± 0.0 % |\n"), "{text}");
    }
}
