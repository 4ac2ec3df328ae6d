//! Reports as text: some lines for each chapter while the year runs, and tables in Markdown with several servers side
//! by side.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::Report;
use crate::operator::Typed;

/// Lines of a command's output that are shown.
const OUTPUT_LINES: usize = 12;

/// The columns after the chapter's name, with their values.
const COLUMNS: [(&str, fn(&Report) -> String); 8] = [
    ("operator", |report| time(Some(report.took))),
    ("writes", |report| report.counts.writes.to_string()),
    ("reads", |report| report.counts.reads.to_string()),
    ("failed", |report| report.counts.failures().to_string()),
    ("violations", |report| report.wrong.len().to_string()),
    ("longest time without a write", |report| time(Some(report.counts.longest_pause))),
    ("p99 of writes", |report| time(report.counts.write_p99)),
    ("p99 of reads", |report| time(report.counts.read_p99)),
];

fn time(time: Option<Duration>) -> String {
    match time {
        None => "–".to_owned(),
        Some(time) if time < Duration::from_millis(100) => format!("{:.1} ms", time.as_secs_f64() * 1e3),
        Some(time) => format!("{:.1} s", time.as_secs_f64()),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}, {}:", self.version, self.chapter)?;
        let separators = std::iter::once(" ").chain(std::iter::repeat(", "));
        for (separator, (name, value)) in separators.zip(COLUMNS) {
            write!(formatter, "{separator}{name} {}", value(self))?;
        }
        for (error, number) in &self.counts.failed {
            write!(formatter, "\n  {number} x {error}")?;
        }
        self.wrong.iter().try_for_each(|wrong| write!(formatter, "\n  WRONG: {wrong}"))
    }
}

/// What the operator typed, and what he read.
pub fn transcript(report: &Report) -> String {
    let mut text = String::new();
    for Typed { command, repeated, output, refused } in &report.typed {
        text += &format!("$ {command}\n");
        if let Some(refused) = refused {
            text += &format!("  (repeated {repeated} times, at first: {})\n", refused.trim());
        }
        output.lines().take(OUTPUT_LINES).for_each(|line| text += &format!("  {line}\n"));
    }
    text
}

/// A table of all chapters, with one value for each year in every cell, then the failed requests by kind, then the
/// commands of the first year.
pub fn markdown(years: &[Vec<Report>]) -> String {
    let Some(first) = years.first() else { return String::new() };
    let mut text = format!("| chapter |{}\n", COLUMNS.map(|(name, _)| format!(" {name} |")).concat());
    text += &format!("|---|{}\n", "---|".repeat(COLUMNS.len()));
    let mut failed = String::new();
    for report in first {
        let same: Vec<&Report> = years.iter().flatten().filter(|other| other.chapter == report.chapter).collect();
        let cell =
            |value: fn(&Report) -> String| same.iter().map(|report| value(report)).collect::<Vec<_>>().join(" / ");
        text +=
            &format!("| {} |{}\n", report.chapter, COLUMNS.map(|(_, value)| format!(" {} |", cell(value))).concat());
        for report in same {
            for (kind, number) in by_kind(report) {
                failed += &format!("| {} | {} | {kind} | {number} |\n", report.chapter, report.version);
            }
        }
    }
    text += &format!("\n| chapter | server | failed requests | number |\n|---|---|---|---|\n{failed}");
    for report in first {
        let commands: String = report.typed.iter().map(|typed| format!("{}\n", typed.command)).collect();
        text += &format!("\n**{}**\n\n```text\n{commands}```\n", report.chapter);
    }
    text
}

/// Failed requests by the kind of the error, without its text.
fn by_kind(report: &Report) -> BTreeMap<&str, u64> {
    let mut kinds = BTreeMap::new();
    for (error, number) in &report.counts.failed {
        *kinds.entry(error.split(": ").next().unwrap_or_default()).or_default() += number;
    }
    kinds
}
