//! The table of costs: its text, and how far new counts may differ from it.

use std::fmt;

/// How far a count may differ from the table. A gain counts too, because a stale table would hide a later loss.
const TOLERANCE_PERCENT: f64 = 2.0;

/// A count for each request that differs from the table by less than this is no change, whatever its percentage.
/// A thousand gets in batches make only 50 system calls, so one more would be 2 %.
const DIFFERENCE_MIN: f64 = 0.005;

const COLUMNS: [&str; 3] = ["instructions", "allocations", "system-calls"];

const INTRODUCTION: &str = "\
# What one request costs in a release build. `cargo xtask costs` checks this table, and `cargo xtask costs --write`
# rewrites it. tests/bench/src/costs/paths.rs describes the paths. NaN marks a count that is not stable.";

const TOOLCHAIN_LABEL: &str = "toolchain: ";

/// The costs of one request, in the order of [`COLUMNS`]. A count that is not stable is NaN, and is never
/// reported as a difference.
pub type Costs = [f64; COLUMNS.len()];

#[derive(Debug, PartialEq)]
pub struct Table {
    pub toolchain: String,
    /// The names of paths, with their costs.
    pub rows: Vec<(String, Costs)>,
}

impl Table {
    pub fn new(toolchain: String) -> Table {
        Table { toolchain, rows: Vec::new() }
    }

    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Result<Table, String> {
        let mut lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let toolchain = lines.next().and_then(|line| line.strip_prefix(TOOLCHAIN_LABEL)).ok_or("no toolchain")?;
        let rows = lines.skip(1).map(|line| parse_row(line).ok_or(format!("invalid row: {line}")));
        Ok(Table { toolchain: toolchain.to_owned(), rows: rows.collect::<Result<_, _>>()? })
    }

    /// Describes each count of `counted` that this table lacks, or that is beyond the tolerance.
    pub fn differences(&self, counted: &Table) -> Vec<String> {
        let mut differences = Vec::new();
        for (name, costs) in &counted.rows {
            let Some((_, expected)) = self.rows.iter().find(|(known, _)| known == name) else {
                differences.push(format!("{name}: not in the table"));
                continue;
            };
            for ((column, old), new) in COLUMNS.iter().zip(expected).zip(costs) {
                if (new - old).abs() > DIFFERENCE_MIN.max(old * TOLERANCE_PERCENT / 100.0) {
                    let percent = (new / old - 1.0) * 100.0;
                    differences.push(format!("{name}: {column} went from {old:.3} to {new:.3} ({percent:+.1} %)"));
                }
            }
        }
        differences
    }
}

impl fmt::Display for Table {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "{INTRODUCTION}\n\n{TOOLCHAIN_LABEL}{}\n\n{}", self.toolchain, heading())?;
        self.rows.iter().try_for_each(|(name, costs)| writeln!(formatter, "{}", row(name, *costs)))
    }
}

pub fn heading() -> String {
    line("path", COLUMNS.map(str::to_owned))
}

pub fn row(name: &str, [instructions, allocations, system_calls]: Costs) -> String {
    line(name, [format!("{instructions:.0}"), format!("{allocations:.2}"), format!("{system_calls:.3}")])
}

fn line(name: &str, cells: [String; COLUMNS.len()]) -> String {
    format!("{name:18}{}", cells.map(|cell| format!("{cell:>14}")).concat())
}

fn parse_row(line: &str) -> Option<(String, Costs)> {
    let mut words = line.split_whitespace();
    let name = words.next()?.to_owned();
    let costs: Vec<f64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
    Some((name, costs.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(name: &str, costs: Costs) -> Table {
        Table { toolchain: "rustc 1".to_owned(), rows: vec![(name.to_owned(), costs)] }
    }

    #[test]
    fn a_table_is_read_as_it_was_written() {
        let written = table("put", [20_000.0, 12.25, 0.125]);
        assert_eq!(Table::parse(&written.to_string()).as_ref(), Ok(&written));
        assert_eq!(Table::parse(&format!("{written}get 1 2")), Err("invalid row: get 1 2".to_owned()));
    }

    #[test]
    fn losses_gains_and_new_paths_are_differences() {
        let committed = table("put", [1000.0, 10.0, 0.0]);
        assert!(committed.differences(&table("put", [1019.0, 9.81, 0.004])).is_empty());
        assert_eq!(
            committed.differences(&table("put", [1021.0, 9.7, 8.0])),
            [
                "put: instructions went from 1000.000 to 1021.000 (+2.1 %)",
                "put: allocations went from 10.000 to 9.700 (-3.0 %)",
                "put: system-calls went from 0.000 to 8.000 (+inf %)",
            ]
        );
        assert_eq!(committed.differences(&table("get", [1.0; 3])), ["get: not in the table"]);
    }
}
