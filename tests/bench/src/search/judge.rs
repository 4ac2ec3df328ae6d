//! Decides whether the costs of one combination are a finding.

use std::fmt;

use super::meter::Cost;

/// Differences below these are noise: in the CPU time of a whole action, and in memory, which allocators take from the
/// kernel in large steps.
const CPU_NOISE_SECONDS: f64 = 0.003;
const MEMORY_NOISE_BYTES: u64 = 16_000_000;

/// A cost grows too fast if it grows by this many times more than the work. A larger store also misses the processor's
/// caches more often.
const GROWTH_SLACK: f64 = 3.0;

/// A start may take this many times the memory of the running member.
const START_MEMORY_FACTOR: f64 = 1.5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    FailsAlone,
    MoreCpu,
    MoreMemory,
    CpuOutgrowsWork,
    StartOutgrowsRun,
}

pub struct Finding {
    pub kind: Kind,
    text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

/// The costs of one action, each for the small store and the large one.
pub struct Costs<'a> {
    pub etcd: [&'a Cost; 2],
    pub kvorum: [&'a Cost; 2],
}

impl Costs<'_> {
    pub fn judge_action(&self) -> Vec<Finding> {
        [
            self.at_either_size(fails_alone),
            self.at_either_size(more_cpu),
            self.at_either_size(more_memory),
            self.growth(),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    pub fn judge_restart(&self) -> Vec<Finding> {
        let rules = [fails_alone, more_cpu, start_outgrows_run];
        rules.into_iter().filter_map(|rule| self.at_either_size(rule)).collect()
    }

    fn at_either_size(&self, rule: fn(&Cost, &Cost) -> Option<Finding>) -> Option<Finding> {
        [1, 0].into_iter().find_map(|size| rule(self.etcd[size], self.kvorum[size]))
    }

    fn growth(&self) -> Option<Finding> {
        let [small, large] = self.kvorum;
        // A client that has left gets no reply to compare with.
        if large.work.reply_bytes == 0 {
            return None;
        }

        let growth =
            |of: fn(&Cost) -> u64| per_call(large, of(large) as f64) / per_call(small, of(small) as f64).max(1.0);
        let work = growth(|cost| cost.work.reply_bytes).max(growth(|cost| cost.work.keys)).max(1.0);
        is_above(large, GROWTH_SLACK * work * small.cpu_per_call()).then(|| Finding {
            kind: Kind::CpuOutgrowsWork,
            text: format!(
                "CPU grows from {} to {}, the work {work:.1} times",
                millis(small.cpu_per_call()),
                millis(large.cpu_per_call())
            ),
        })
    }
}

fn fails_alone(etcd: &Cost, kvorum: &Cost) -> Option<Finding> {
    let error = kvorum.error.as_ref().filter(|_| etcd.error.is_none())?;
    Some(Finding { kind: Kind::FailsAlone, text: format!("only Kvorum fails: {error}") })
}

fn more_cpu(etcd: &Cost, kvorum: &Cost) -> Option<Finding> {
    is_above(kvorum, etcd.cpu_per_call()).then(|| Finding {
        kind: Kind::MoreCpu,
        text: format!(
            "CPU of a call is {}, and {} in etcd",
            millis(kvorum.cpu_per_call()),
            millis(etcd.cpu_per_call())
        ),
    })
}

/// etcd often has spare memory from earlier actions, so it is not enough that Kvorum adds more.
fn more_memory(etcd: &Cost, kvorum: &Cost) -> Option<Finding> {
    let added = |cost: &Cost| cost.memory_peak - cost.memory_before;
    let span = |cost: &Cost| format!("from {} to {}", megabytes(cost.memory_before), megabytes(cost.memory_peak));
    (added(kvorum) > added(etcd) + MEMORY_NOISE_BYTES && kvorum.memory_peak > etcd.memory_peak).then(|| Finding {
        kind: Kind::MoreMemory,
        text: format!("memory rises {}, and {} in etcd", span(kvorum), span(etcd)),
    })
}

fn start_outgrows_run(_: &Cost, kvorum: &Cost) -> Option<Finding> {
    let Cost { memory_before, memory_peak, .. } = *kvorum;
    let allowed = (START_MEMORY_FACTOR * memory_before as f64).max((memory_before + MEMORY_NOISE_BYTES) as f64);
    (memory_peak as f64 > allowed).then(|| Finding {
        kind: Kind::StartOutgrowsRun,
        text: format!("the start takes {}, after running in {}", megabytes(memory_peak), megabytes(memory_before)),
    })
}

/// Whether each call of the action has taken more CPU time than `seconds`, beyond noise.
fn is_above(cost: &Cost, seconds: f64) -> bool {
    cost.cpu.as_secs_f64() > seconds * cost.work.calls as f64 + CPU_NOISE_SECONDS
}

fn per_call(cost: &Cost, total: f64) -> f64 {
    total / cost.work.calls as f64
}

fn millis(seconds: f64) -> String {
    format!("{:.2} ms", seconds * 1e3)
}

fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes / 1_000_000)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::search::meter::Work;

    fn cost(millis: u64, reply_bytes: u64, peak_megabytes: u64) -> Cost {
        Cost {
            work: Work { calls: 1, keys: 0, reply_bytes },
            error: None,
            cpu: Duration::from_millis(millis),
            memory_before: 20_000_000,
            memory_peak: peak_megabytes * 1_000_000,
        }
    }

    fn kinds(kvorum: &[Cost; 2]) -> Vec<Kind> {
        let etcd = [cost(50, 100, 60), cost(400, 100, 60)];
        let findings = Costs { etcd: etcd.each_ref(), kvorum: kvorum.each_ref() }.judge_action();
        findings.iter().map(|finding| finding.kind).collect()
    }

    #[test]
    fn a_cost_may_grow_with_the_reply_and_not_with_the_store() {
        assert_eq!(kinds(&[cost(10, 100, 20), cost(80, 800, 20)]), []);
        assert_eq!(kinds(&[cost(10, 100, 20), cost(80, 100, 20)]), [Kind::CpuOutgrowsWork]);
    }

    #[test]
    fn etcd_is_the_limit_at_both_sizes() {
        assert_eq!(kinds(&[cost(52, 100, 70), cost(52, 100, 70)]), []);
        assert_eq!(kinds(&[cost(60, 100, 20), cost(60, 100, 90)]), [Kind::MoreCpu, Kind::MoreMemory]);
        let failed = Cost { error: Some("no".to_owned()), ..cost(1, 0, 20) };
        assert_eq!(kinds(&[cost(1, 100, 20), failed]), [Kind::FailsAlone]);
    }

    #[test]
    fn a_start_is_compared_with_the_running_member() {
        let findings = |peak| {
            let start = cost(1, 0, peak);
            Costs { etcd: [&start; 2], kvorum: [&start; 2] }.judge_restart().len()
        };
        assert_eq!([findings(35), findings(40)], [0, 1]);
    }
}
