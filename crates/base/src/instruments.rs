//! Metrics: counters, gauges and histograms as atomics, and [`Page`], which renders them in Prometheus' text format.

use std::fmt::Write;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// Maximum number of histogram buckets, without the one for infinity.
const BUCKETS_MAX: usize = 24;

/// A metric that only grows. It has a cache line of its own, so that threads updating different counters do not slow
/// each other down.
#[derive(Default)]
#[repr(align(64))]
pub struct Counter(AtomicU64);

impl Counter {
    pub const fn new() -> Counter {
        Counter(AtomicU64::new(0))
    }

    pub fn increment(&self) {
        self.add(1);
    }

    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub fn render(&self, page: &mut Page, name: &str, kind: &str, help: &str) {
        page.family(name, kind, help);
        page.sample(name, "", self.value() as f64);
    }
}

/// An integer metric that can rise and fall.
#[derive(Default)]
#[repr(align(64))]
pub struct Gauge(AtomicI64);

impl Gauge {
    pub const fn new() -> Gauge {
        Gauge(AtomicI64::new(0))
    }

    pub fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub fn add(&self, amount: i64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub fn value(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    pub fn render(&self, page: &mut Page, name: &str, kind: &str, help: &str) {
        page.family(name, kind, help);
        page.sample(name, "", self.value() as f64);
    }
}

/// Counts observations in buckets. The sum is stored in millionths of the unit: microseconds if the unit is a second.
#[repr(align(64))]
pub struct Histogram {
    bounds: &'static [f64],
    counts: [AtomicU64; BUCKETS_MAX + 1],
    sum_millionths: AtomicU64,
}

impl Histogram {
    /// `bounds` are the upper bounds of the buckets, ascending, without infinity.
    pub const fn new(bounds: &'static [f64]) -> Histogram {
        assert!(bounds.len() <= BUCKETS_MAX, "a histogram has at most BUCKETS_MAX buckets");
        Histogram { bounds, counts: [const { AtomicU64::new(0) }; BUCKETS_MAX + 1], sum_millionths: AtomicU64::new(0) }
    }

    /// Records one observation, in the unit given by the metric's name. Negative values add 0 to the sum.
    pub fn observe(&self, value: f64) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        // The cast saturates, and turns NaN into 0.
        self.sum_millionths.fetch_add((value * 1e6) as u64, Ordering::Relaxed);
    }

    /// Records a duration, for histograms in seconds.
    pub fn observe_duration(&self, duration: std::time::Duration) {
        self.observe(duration.as_secs_f64());
    }

    /// As [`Self::observe_duration`] but cheaper, if no two threads record at the same time. Otherwise it loses
    /// observations.
    #[inline]
    pub fn observe_duration_alone(&self, duration: std::time::Duration) {
        let add = |sum: &AtomicU64, more| sum.store(sum.load(Ordering::Relaxed).wrapping_add(more), Ordering::Relaxed);
        let seconds = duration.as_secs_f64();
        // Most durations are in the first buckets.
        add(&self.counts[self.bounds.iter().take_while(|bound| **bound < seconds).count()], 1);
        add(&self.sum_millionths, duration.as_micros() as u64);
    }

    /// Adds the observations of another histogram with the same buckets.
    pub fn add(&self, other: &Histogram) {
        for (count, more) in self.counts.iter().zip(&other.counts) {
            count.fetch_add(more.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        self.sum_millionths.fetch_add(other.sum_millionths.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    pub fn count(&self) -> u64 {
        self.counts.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// The sum of all observations, in millionths of the unit.
    pub fn sum_millionths(&self) -> u64 {
        self.sum_millionths.load(Ordering::Relaxed)
    }

    pub fn render(&self, page: &mut Page, name: &str, kind: &str, help: &str) {
        page.family(name, kind, help);
        self.render_samples(page, name, &[]);
    }

    /// Writes only the samples, without the `HELP` and `TYPE` lines, adding the labels in `more` to each.
    pub fn render_samples(&self, page: &mut Page, name: &str, more: &[(&str, &str)]) {
        let mut cumulative = 0;
        for (index, bound) in self.bounds.iter().copied().chain([f64::INFINITY]).enumerate() {
            cumulative += self.counts[index].load(Ordering::Relaxed);
            let bound = float_text(bound);
            let pairs: Vec<_> = more.iter().copied().chain([("le", bound.as_str())]).collect();
            page.sample(&format!("{name}_bucket"), &labels(&pairs), cumulative as f64);
        }
        let sum = self.sum_millionths() as f64 / 1e6;
        let more = if more.is_empty() { String::new() } else { labels(more) };
        page.sample(&format!("{name}_sum"), &more, sum);
        page.sample(&format!("{name}_count"), &more, cumulative as f64);
    }
}

/// A metrics page under construction, in Prometheus' text format.
pub struct Page(String);

impl Default for Page {
    fn default() -> Page {
        Page::new()
    }
}

impl Page {
    pub fn new() -> Page {
        Page(String::with_capacity(128 * 1024))
    }

    /// Begins a metric family: its `HELP` and `TYPE` lines.
    pub fn family(&mut self, name: &str, kind: &str, help: &str) {
        writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("writing to a String cannot fail");
    }

    /// Writes one sample; `labels` is empty or made by [`labels`].
    pub fn sample(&mut self, name: &str, labels: &str, value: f64) {
        writeln!(self.0, "{name}{labels} {}", float_text(value)).expect("writing to a String cannot fail");
    }

    pub fn into_text(self) -> String {
        self.0
    }
}

/// Formats labels as `{a="x",b="y"}`, with values escaped.
pub fn labels(pairs: &[(&str, &str)]) -> String {
    let mut text = String::from("{");
    for (index, (name, value)) in pairs.iter().enumerate() {
        let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let comma = if index > 0 { "," } else { "" };
        write!(text, "{comma}{name}=\"{value}\"").expect("writing to a String cannot fail");
    }
    text.push('}');
    text
}

/// Formats a number as Prometheus' Go library does: shortest digits, with an exponent below 1e-4 and from 1e+06 on.
pub fn float_text(value: f64) -> String {
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    if value.is_nan() {
        return "NaN".to_owned();
    }
    let scientific = format!("{value:e}");
    let (digits, exponent) = scientific.split_once('e').expect("`{:e}` writes an exponent");
    let exponent: i32 = exponent.parse().expect("`{:e}` writes an integer exponent");
    if !(-4..6).contains(&exponent) {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{digits}e{sign}{:02}", exponent.abs());
    }
    format!("{value}")
}
