//! `kvorum-bench costs`: counts what a request costs on the main paths, and compares that with the table `costs.txt`.
//!
//! A loss of a few percent hides in the noise of any timing. The counts depend neither on the machine's speed nor on
//! its load: [`paths`] gives the servers the same batches in each run, [`callgrind`] counts what they do, and
//! the library in `stopped_clock.rs` keeps their timers from adding to it.

mod callgrind;
mod paths;
mod table;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_testkit::tools;

use callgrind::Callgrind;
use table::Table;

/// The table, from the root of the workspace.
const TABLE: &str = "tests/bench/costs.txt";

struct Options {
    kvorum: PathBuf,
    only: Vec<String>,
    writes_table: bool,
}

/// Runs the command with the arguments after its name.
pub fn run(arguments: &[String]) -> Result<(), String> {
    let options = parse(arguments)?;
    let file = tools::workspace_root().join(TABLE);
    let text = fs::read_to_string(&file).map_err(|error| format!("{TABLE}: {error}"))?;
    let committed = Table::parse(&text).map_err(|error| format!("{TABLE}: {error}"))?;

    let folder = tools::target_folder().join("costs");
    let mut counted = Table::new(toolchain()?);
    println!("{}", table::heading());
    for (name, count) in paths::ALL {
        if options.only.is_empty() || options.only.iter().any(|only| only == name) {
            let callgrind = Callgrind::new(&options.kvorum, &folder.join(name))?;
            let costs = count(&callgrind).map_err(|error| format!("{name}: {error}"))?;
            println!("{}", table::row(name, costs));
            counted.rows.push(((*name).to_owned(), costs));
        }
    }

    if options.writes_table {
        return fs::write(&file, counted.to_string()).map_err(|error| format!("{TABLE}: {error}"));
    }
    compare(&committed, &counted, &folder)
}

/// Fails with advice if a count differs from the table.
fn compare(committed: &Table, counted: &Table, folder: &Path) -> Result<(), String> {
    let differences = committed.differences(counted);
    if differences.is_empty() {
        return Ok(());
    }

    let mut message = format!("the costs differ from {TABLE}:\n  {}\n", differences.join("\n  "));
    if committed.toolchain != counted.toolchain {
        message += &format!(
            "The table is for another toolchain, which may be the cause. To find out, count an unchanged checkout.\n  \
             table: {}\n  here:  {}\n",
            committed.toolchain, counted.toolchain
        );
    }
    Err(format!(
        "{message}`callgrind_annotate` shows where the instructions go, from the profiles in {}.\n\
         To accept the new costs, run `cargo xtask costs --write`, and explain any increase in the commit message.",
        folder.display()
    ))
}

/// What decides the counts besides our sources: the compilers of Rust and C, the C library and the architecture.
fn toolchain() -> Result<String, String> {
    let first_line = |program: &str, argument: &str| {
        let output = tools::run(Command::new(program).arg(argument))?;
        Ok::<_, String>(output.lines().next().unwrap_or_default().to_owned())
    };
    let rust = first_line("rustc", "--version")?;
    let c = first_line("cc", "-dumpversion")?;
    let library = first_line("getconf", "GNU_LIBC_VERSION")?;
    Ok(format!("{rust}, cc {c}, {library}, {}", std::env::consts::ARCH))
}

fn parse(arguments: &[String]) -> Result<Options, String> {
    let mut kvorum = None;
    let mut only = Vec::new();
    let mut writes_table = false;
    let mut arguments = arguments.iter();
    while let Some(flag) = arguments.next() {
        let mut value = || arguments.next().ok_or(format!("{flag} needs a value"));
        match flag.as_str() {
            "--kvorum" => kvorum = Some(value()?.into()),
            "--only" => only = value()?.split(',').map(str::to_owned).collect(),
            "--write" => writes_table = true,
            _ => return Err(format!("unknown option {flag}")),
        }
    }

    if let Some(unknown) = only.iter().find(|only| paths::ALL.iter().all(|(name, _)| name != only)) {
        return Err(format!("there is no path {unknown}; {TABLE} lists them"));
    }
    if writes_table && !only.is_empty() {
        return Err("--write needs all paths; leave out --only".to_owned());
    }
    Ok(Options { kvorum: kvorum.ok_or("--kvorum PATH is needed")?, only, writes_table })
}
