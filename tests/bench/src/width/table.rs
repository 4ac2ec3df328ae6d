//! Judges the measured features by their bars, and prints them, worst first. It measures nothing.

use std::collections::BTreeMap;

use kvorum_base::units::separate_thousands;

/// Ten times the input may cost a fifth more for each item, as sorting does.
const GROWTH_MAX: f64 = 12.0;
/// Two measurements of the same work differ by up to this factor on a shared machine.
const NOISE_MAX: f64 = 2.0;

const HEAD: &str = "| feature | ratio, small | ratio, large | bar | Kvorum µs, small | etcd µs, small \
    | Kvorum µs, large | etcd µs, large | growth | misses |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|---|\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Etcd,
    Kvorum,
}

/// What Kvorum's CPU time is compared with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Bar {
    HalfOfEtcd,
    /// For a feature in which the start of a process or a password hash dominates.
    Etcd,
    /// For a feature that etcd lacks: three times the cost of reading and hashing its files.
    Hashing,
    /// For a feature that has neither a counterpart in etcd nor files that it must read in full.
    GrowthOnly,
}

#[derive(Clone)]
pub struct Feature {
    pub name: String,
    pub bar: Bar,
    growth_max: f64,
}

/// A feature whose work is the same for both inputs.
pub fn same(name: impl Into<String>) -> Feature {
    Feature { name: name.into(), bar: Bar::HalfOfEtcd, growth_max: NOISE_MAX }
}

/// A feature whose work grows with the input.
pub fn grows(name: impl Into<String>) -> Feature {
    Feature { growth_max: GROWTH_MAX, ..same(name) }
}

impl Feature {
    pub fn bar(self, bar: Bar) -> Self {
        Self { bar, ..self }
    }
}

/// The CPU time of one operation in seconds, or why the operation failed.
pub type Cost = Result<f64, String>;

pub struct Sample {
    pub feature: Feature,
    pub cost: Cost,
    /// Takes the place of etcd's cost under [`Bar::Hashing`].
    pub hashing: Option<Cost>,
}

impl Sample {
    pub fn new(feature: Feature, cost: Cost) -> Self {
        Self { feature, cost, hashing: None }
    }
}

#[derive(Default)]
pub struct Table(BTreeMap<String, Row>);

impl Table {
    /// `size` is 0 for the small input and 1 for the large one.
    pub fn add(&mut self, side: Side, size: usize, samples: Vec<Sample>) {
        for Sample { feature, cost, hashing } in samples {
            let name = feature.name.clone();
            let row = self.0.entry(name).or_insert(Row { feature, costs: Default::default() });
            row.set(side, size, cost);
            if let Some(hashing) = hashing {
                row.set(Side::Etcd, size, hashing);
            }
        }
    }

    pub fn rows(&self) -> usize {
        self.0.len()
    }

    pub fn misses(&self) -> usize {
        self.0.values().filter(|row| !row.misses().is_empty()).count()
    }

    /// Failed rows come first. The others are ordered by their worse ratio, as a share of their bar.
    pub fn markdown(&self) -> String {
        let mut rows: Vec<&Row> = self.0.values().collect();
        let rank = |row: &Row| if row.failure().is_some() { f64::INFINITY } else { row.share_of_bar() };
        rows.sort_by(|first, second| rank(second).total_cmp(&rank(first)));
        rows.iter().fold(HEAD.to_owned(), |text, row| text + &row.markdown())
    }
}

struct Row {
    feature: Feature,
    /// By side, then by size.
    costs: [[Option<Cost>; 2]; 2],
}

impl Row {
    /// Nothing is free, so a cost of zero means that the measurement missed the work.
    fn set(&mut self, side: Side, size: usize, cost: Cost) {
        let cost = cost.and_then(|seconds| if seconds > 0.0 { Ok(seconds) } else { Err("no CPU time".to_owned()) });
        self.costs[side as usize][size] = Some(cost);
    }

    fn seconds(&self, side: Side, size: usize) -> Option<f64> {
        self.costs[side as usize][size].clone()?.ok()
    }

    fn ratio(&self, size: usize) -> Option<f64> {
        Some(self.seconds(Side::Kvorum, size)? / self.seconds(Side::Etcd, size)?)
    }

    fn ratio_max(&self) -> Option<f64> {
        match self.feature.bar {
            Bar::HalfOfEtcd => Some(0.5),
            Bar::Etcd => Some(1.0),
            Bar::Hashing => Some(3.0),
            Bar::GrowthOnly => None,
        }
    }

    fn share_of_bar(&self) -> f64 {
        (0..2).filter_map(|size| Some(self.ratio(size)? / self.ratio_max()?)).fold(0.0, f64::max)
    }

    fn growth(&self) -> Option<f64> {
        Some(self.seconds(Side::Kvorum, 1)? / self.seconds(Side::Kvorum, 0)?)
    }

    /// A missing figure is a failure too, since a part that fails leaves out its later features.
    fn failure(&self) -> Option<String> {
        let sides = [Side::Kvorum].into_iter().chain(self.ratio_max().map(|_| Side::Etcd));
        let mut costs = sides.flat_map(|side| self.costs[side as usize].iter().map(move |cost| (side, cost)));
        let error = costs.clone().find_map(|(side, cost)| Some(format!("{side:?}: {}", cost.clone()?.err()?)));
        error.or_else(|| costs.find_map(|(side, cost)| cost.is_none().then(|| format!("{side:?}: not measured"))))
    }

    fn misses(&self) -> Vec<String> {
        let failure = self.failure().map(|error| format!("FAILED in {}", error.replace(['\n', '|'], " ")));
        let ratio = (self.share_of_bar() > 1.0).then(|| "RATIO".to_owned());
        let growth = self.growth().filter(|growth| *growth > self.feature.growth_max).map(|_| "GROWTH".to_owned());
        [failure, ratio, growth].into_iter().flatten().collect()
    }

    fn markdown(&self) -> String {
        let micros = |side, size| self.seconds(side, size).map(|seconds| seconds * 1e6);
        let times = [0, 1].into_iter().flat_map(|size| [micros(Side::Kvorum, size), micros(Side::Etcd, size)]);
        let figures = [self.ratio(0), self.ratio(1), self.ratio_max()].into_iter().chain(times).chain([self.growth()]);
        let cells: Vec<String> = figures.map(|figure| figure.map_or_else(|| "–".to_owned(), cell)).collect();
        let note = if self.feature.bar == Bar::Hashing { " (SHA-256 in place of etcd)" } else { "" };
        format!("| {}{note} | {} | {} |\n", self.feature.name, cells.join(" | "), self.misses().join(", "))
    }
}

fn cell(figure: f64) -> String {
    match figure {
        ..0.1 => format!("{figure:.3}"),
        ..1.0 => format!("{figure:.2}"),
        ..100.0 => format!("{figure:.1}"),
        _ => separate_thousands(&format!("{figure:.0}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(table: &mut Table, feature: &Feature, side: Side, costs: &[Cost]) {
        for (size, cost) in costs.iter().enumerate() {
            table.add(side, size, vec![Sample::new(feature.clone(), cost.clone())]);
        }
    }

    /// The first and the last cell of each row.
    fn verdicts(table: &Table) -> Vec<String> {
        let verdict = |line: &str| {
            let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
            format!("{}: {}", cells[0], cells[cells.len() - 1])
        };
        table.markdown().lines().skip(2).map(verdict).collect()
    }

    #[test]
    fn rows_are_judged_by_their_own_bars_and_the_worst_comes_first() {
        let mut table = Table::default();
        for (feature, kvorum, etcd) in [
            (grows("at the bars"), [1.0, 12.0], [2.0, 24.0]),
            (grows("costly when large"), [1.0, 10.0], [10.0, 10.0]),
            (grows("quadratic"), [1.0, 100.0], [10.0, 1000.0]),
            (same("scans"), [1.0, 3.0], [20.0, 200.0]),
            (same("login").bar(Bar::Etcd), [9.0, 9.0], [10.0, 10.0]),
            (same("slow login").bar(Bar::Etcd), [15.0, 9.0], [10.0, 10.0]),
        ] {
            add(&mut table, &feature, Side::Kvorum, &kvorum.map(Ok));
            add(&mut table, &feature, Side::Etcd, &etcd.map(Ok));
        }
        add(&mut table, &same("why").bar(Bar::GrowthOnly), Side::Kvorum, &[Ok(1.0), Ok(1.0)]);
        for size in 0..2 {
            let sample = Sample::new(grows("verify").bar(Bar::Hashing), Ok(4.0));
            table.add(Side::Kvorum, size, vec![Sample { hashing: Some(Ok(1.0)), ..sample }]);
        }

        let expected = [
            "costly when large: RATIO",
            "slow login: RATIO",
            "verify (SHA-256 in place of etcd): RATIO",
            "at the bars: ",
            "login: ",
            "quadratic: GROWTH",
            "scans: GROWTH",
            "why: ",
        ];
        assert_eq!(verdicts(&table), expected);
        assert_eq!(table.misses(), 5);
    }

    #[test]
    fn an_error_or_a_missing_or_zero_figure_fails_a_row_and_puts_it_first() {
        let mut table = Table::default();
        for (name, kvorum) in [
            ("costly", &[Ok(90.0), Ok(90.0)][..]),
            ("free", &[Ok(0.0), Ok(1.0)]),
            ("rejected", &[Ok(1.0), Err("too\nlarge".to_owned())]),
            ("skipped", &[Ok(1.0)]),
        ] {
            add(&mut table, &same(name), Side::Kvorum, kvorum);
            add(&mut table, &same(name), Side::Etcd, &[Ok(9.0), Ok(9.0)]);
        }
        let expected = [
            "free: FAILED in Kvorum: no CPU time",
            "rejected: FAILED in Kvorum: too large",
            "skipped: FAILED in Kvorum: not measured",
            "costly: RATIO",
        ];
        assert_eq!(verdicts(&table), expected);
    }
}
