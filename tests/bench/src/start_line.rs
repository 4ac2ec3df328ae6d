//! Lets runs that share a core begin to record at the same moment. Otherwise the cluster that elects its leader first
//! has the core to itself for a while, and seems faster.

use std::sync::{Arc, Condvar, Mutex};

/// The place of one run. Once it is dropped, the others no longer wait for it.
#[derive(Debug)]
pub struct StartLine {
    /// How often each run has arrived.
    arrivals: Arc<(Mutex<Vec<u64>>, Condvar)>,
    place: usize,
}

impl StartLine {
    pub fn for_runs(count: usize) -> impl Iterator<Item = StartLine> {
        let arrivals = Arc::new((Mutex::new(vec![0; count]), Condvar::new()));
        (0..count).map(move |place| StartLine { arrivals: Arc::clone(&arrivals), place })
    }

    /// Waits until all runs have arrived as often as this one.
    pub fn wait(&self) {
        let (arrivals, changed) = &*self.arrivals;
        let mut arrivals = arrivals.lock().expect("no panic while locked");
        arrivals[self.place] += 1;
        changed.notify_all();
        drop(changed.wait_while(arrivals, |arrivals| arrivals.iter().any(|other| *other < arrivals[self.place])));
    }
}

impl Drop for StartLine {
    fn drop(&mut self) {
        let (arrivals, changed) = &*self.arrivals;
        arrivals.lock().expect("no panic while locked")[self.place] = u64::MAX;
        changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_wait_for_each_other_but_not_for_one_that_has_ended() {
        let rounds = &Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for (line, count) in StartLine::for_runs(3).zip([0, 50, 100]) {
                scope.spawn(move || {
                    for round in 0..count {
                        rounds.lock().expect("no panic").push(round);
                        line.wait();
                    }
                });
            }
        });
        assert!(rounds.lock().expect("no panic").is_sorted());
    }
}
