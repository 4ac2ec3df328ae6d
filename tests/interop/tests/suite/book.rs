//! Types the commands that the pages of the book (`docs`) show, and compares their output. Each page has its own
//! folder, and pages run beside each other. `KVORUM_TEST_PAGE=start` runs only pages with this in their path. `page.rs`
//! says how to mark blocks.

mod compare;
mod machines;
mod page;
mod shell;
mod three_members;

use std::collections::VecDeque;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;

use kvorum_testkit::tools;
use page::{Action, Part};
use shell::{Programs, Shell};

const BOOK: &str = "docs";

/// These pages show the same commands as their originals, which `cargo xtask check` compares.
const TRANSLATIONS: &str = "docs/zh";

/// Runs only some pages.
const ONLY: &str = "KVORUM_TEST_PAGE";

/// These pages are about other machines.
const NOT_TYPED: [(&str, &str); 2] =
    [("docs/kubernetes.md", "it needs Kubernetes"), ("docs/packages.md", "tests/packages/recipes runs it")];

/// Pages that run at the same time. They mostly wait for disks and elections.
const PAGES_AT_ONCE: usize = 6;

/// The number of blocks that nothing executes. Raise it only with a good reason.
const NOT_RUN_MAX: usize = 12;

struct Page {
    path: String,
    parts: Vec<Part>,
    /// Follows the path in messages, if the page is typed in another way than it is shown.
    variant: &'static str,
}

#[test]
fn every_command_works_as_shown() {
    kvorum_testkit::process::let_children_be_interrupted();
    let only = std::env::var(ONLY).unwrap_or_default();
    let mut pages = Vec::new();
    let mut errors = Vec::new();
    read_pages(&tools::workspace_root(), Path::new(BOOK), &mut pages, &mut errors);
    pages.retain(|page| page.path.contains(&only));
    let not_run: usize = pages.iter().map(report_not_run).sum();
    assert!(not_run <= NOT_RUN_MAX, "{not_run} blocks of the book are not run");

    let programs = programs(&pages);
    let queue = Mutex::new(VecDeque::from(pages));
    let failed = Mutex::new(Vec::new());
    let next = || queue.lock().expect("no thread panics").pop_front();
    std::thread::scope(|scope| {
        for _ in 0..PAGES_AT_ONCE {
            scope.spawn(|| {
                while let Some(page) = next() {
                    if let Err(error) = type_page(&programs, &page) {
                        failed.lock().expect("no thread panics").push(error);
                    }
                }
            });
        }
    });
    errors.extend(failed.into_inner().expect("no thread panics"));
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

/// Reads the pages below a folder of the workspace.
fn read_pages(root: &Path, folder: &Path, pages: &mut Vec<Page>, errors: &mut Vec<String>) {
    let mut entries: Vec<PathBuf> = std::fs::read_dir(root.join(folder))
        .expect("a folder")
        .map(|entry| folder.join(entry.expect("an entry").file_name()))
        .collect();
    entries.sort();
    for path in entries.into_iter().filter(|path| !path.starts_with(TRANSLATIONS)) {
        if root.join(&path).is_dir() {
            read_pages(root, &path, pages, errors);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            let text = std::fs::read_to_string(root.join(&path)).expect("a page is text");
            let path = path.display().to_string();
            if let Some((_, reason)) = NOT_TYPED.iter().find(|(page, _)| *page == path) {
                say(&format!("NOT RUN: {path}: {reason}"));
                continue;
            }
            match variants(&path, &text) {
                Ok(variants) => pages.extend(variants),
                Err(error) => errors.push(format!("{path}, {error}")),
            }
        }
    }
}

/// The page as it is shown, and with three members if it asks for that.
fn variants(path: &str, text: &str) -> Result<Vec<Page>, String> {
    let mut pages = vec![Page { path: path.to_owned(), parts: machines::read(path, text)?, variant: "" }];
    if text.contains(page::THREE_MEMBERS) {
        let parts = three_members::rewrite(&pages[0].parts)?;
        pages.push(Page { path: path.to_owned(), parts, variant: " with three members" });
    }
    Ok(pages)
}

/// Types one page. The error names the line.
fn type_page(programs: &Programs, page: &Page) -> Result<(), String> {
    if page.parts.iter().all(|part| matches!(part.action, Action::NotRun { .. })) {
        return Ok(());
    }
    let began = Instant::now();
    let mut shell = Shell::start(programs, &page.parts.iter().map(Part::text).collect::<Vec<_>>().join("\n"));
    let mut skipped = None;
    for part in &page.parts {
        let missing = part.needs.as_ref().filter(|program| !is_available(programs, program));
        if let Some(program) = missing {
            skipped = Some(program);
            continue;
        }
        let result = match &part.action {
            Action::Run { command, output, tolerance } => {
                shell.run(command, output, *tolerance).map_err(|error| format!("{command}\n{error}"))
            }
            Action::Write { file, text } => shell.write(file, text),
            // The server may be what was skipped.
            Action::Stop { word } => {
                shell.stop(word).or_else(|error| if skipped.is_some() { Ok(()) } else { Err(error) })
            }
            Action::NotRun { .. } => Ok(()),
        };
        result.map_err(|error| format!("{}:{}{}: {error}", page.path, part.line, page.variant))?;
    }
    if let Some(program) = skipped {
        tools::or_skip::<()>(Err(format!("{}: {program} is missing", page.path)));
    }
    say(&format!("{}{} in {:.1} s", page.path, page.variant, began.elapsed().as_secs_f64()));
    Ok(())
}

/// Prints the blocks that nothing executes, and returns their number.
fn report_not_run(page: &Page) -> usize {
    let reasons = page.parts.iter().filter_map(|part| match &part.action {
        Action::NotRun { reason } => Some((part.line, reason)),
        _ => None,
    });
    reasons.map(|(line, reason)| say(&format!("NOT RUN: {}:{line}: {reason}", page.path))).count()
}

/// Prints a line even if the test succeeds.
fn say(line: &str) {
    writeln!(std::io::stderr(), "{line}").ok();
}

fn is_available(programs: &Programs, name: &str) -> bool {
    programs.0.iter().any(|(known, _)| *known == name) || (!OWN.contains(&name) && tools::program(name).is_ok())
}

/// Programs that the test provides: an installed etcd may be of any version, and what `go` and `cargo` run in the pages
/// is built before.
const OWN: [&str; 3] = ["cargo", "etcd", "go"];

/// The programs that pages may call by name, and of the others those that these pages need.
fn programs(pages: &[Page]) -> Programs {
    let mut programs =
        vec![("kvorum", tools::kvorum()), ("kvorumctl", tools::kvorumctl()), ("kvorumutl", tools::kvorumutl())];
    programs.extend([("ssh", tools::workspace_root().join(machines::SSH)), ("kvorum-service", tools::kvorum())]);
    let needs =
        |program: &str| pages.iter().flat_map(|page| &page.parts).any(|part| part.needs.as_deref() == Some(program));
    if needs("etcd")
        && let Ok(path) = tools::etcd()
    {
        programs.push(("etcd", path));
    }
    if needs("go")
        && let Ok(path) = tools::go_program("hello")
    {
        programs.push(("go", path));
    }
    // `cargo test --workspace` builds the examples.
    let example = tools::profile_folder().join("examples/members");
    programs.extend(example.is_file().then_some(("cargo", example)));
    Programs(programs)
}
