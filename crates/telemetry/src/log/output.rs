//! One output of the log: a bounded queue, and a thread that writes it. A pipe that nobody reads, a stopped terminal or
//! a stalled disk blocks only that thread. When the queue is full its oldest lines are dropped, so that the last words
//! of a process are kept.

use std::collections::VecDeque;
use std::io::Write;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::limits::{LOG_FLUSH_TIME_MAX, LOG_QUEUE_BYTES_MAX};

/// Dropping it flushes the queue and ends the thread.
pub(super) struct Output {
    shared: Arc<SharedOutput>,
    /// Without a thread, callers write their lines themselves: the log must be able to say that threads cannot start.
    has_thread: bool,
}

struct SharedOutput {
    queue: Mutex<PendingLines>,
    changed: Condvar,
    writer: Mutex<Box<dyn Write + Send>>,
}

#[derive(Default)]
struct PendingLines {
    lines: VecDeque<Box<str>>,
    bytes: usize,
    /// Lines that are missing before the first one.
    dropped: u64,
    is_writing: bool,
    /// A flush has waited in vain, and nothing was written since. Further ones do not wait.
    is_stalled: bool,
    is_closed: bool,
}

impl Output {
    /// `report` makes the line that takes the place of so many dropped ones.
    pub fn start(writer: Box<dyn Write + Send>, report: impl Fn(u64) -> String + Send + 'static) -> Output {
        let shared =
            Arc::new(SharedOutput { queue: Mutex::default(), changed: Condvar::new(), writer: Mutex::new(writer) });
        let for_thread = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("log-output".to_owned()).spawn(move || for_thread.run(report));
        Output { shared, has_thread: thread.is_ok() }
    }

    pub fn push(&self, line: &str) {
        if !self.has_thread {
            return self.shared.write(line);
        }
        let mut queue = self.shared.queue.lock();
        while queue.bytes + line.len() > LOG_QUEUE_BYTES_MAX && queue.pop().is_some() {
            queue.dropped += 1;
        }
        queue.bytes += line.len();
        queue.lines.push_back(line.into());
        self.shared.changed.notify_all();
    }

    /// Waits until all lines are written, or until the deadline.
    pub fn flush(&self, deadline: Instant) {
        let mut queue = self.shared.queue.lock();
        while !queue.is_stalled && (queue.is_writing || !queue.lines.is_empty()) {
            self.shared.changed.wait_until(&mut queue, deadline);
            if deadline <= Instant::now() {
                queue.is_stalled = queue.is_writing;
                return;
            }
        }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.flush(Instant::now() + LOG_FLUSH_TIME_MAX);
        self.shared.queue.lock().is_closed = true;
        self.shared.changed.notify_all();
    }
}

impl PendingLines {
    fn pop(&mut self) -> Option<Box<str>> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.len())
    }
}

impl SharedOutput {
    fn run(&self, report: impl Fn(u64) -> String) {
        let mut queue = self.queue.lock();
        while !queue.is_closed {
            let Some(line) = queue.pop() else {
                self.changed.notify_all();
                self.changed.wait(&mut queue);
                continue;
            };
            let dropped = std::mem::take(&mut queue.dropped);
            queue.is_writing = true;
            MutexGuard::unlocked(&mut queue, || {
                if dropped > 0 {
                    self.write(&report(dropped));
                }
                self.write(&line);
            });
            queue.is_writing = false;
            queue.is_stalled = false;
        }
    }

    fn write(&self, line: &str) {
        let mut writer = self.writer.lock();
        // There is nowhere to report that the log cannot be written.
        let _unreportable = writer.write_all(line.as_bytes()).and_then(|()| writer.flush());
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn a_blocked_output_keeps_the_newest_lines_and_counts_the_others() {
        const LINES: usize = 3 * LOG_QUEUE_BYTES_MAX / 1000;
        let (reader, writer) = std::io::pipe().expect("a pipe");
        let output = Output::start(Box::new(writer), |count| format!("dropped {count}\n"));
        (0..LINES).for_each(|number| output.push(&format!("{number:0999}\n")));
        assert!(output.shared.queue.lock().bytes <= LOG_QUEUE_BYTES_MAX);
        output.flush(Instant::now());

        let mut lines = BufReader::new(reader).lines();
        let mut next = 0;
        let mut written = 0;
        while next < LINES {
            let line = lines.next().expect("a line").expect("text");
            if let Some(count) = line.strip_prefix("dropped ") {
                next += count.parse::<usize>().expect("a number");
                assert!(next < LINES, "the last line is kept");
            } else {
                assert_eq!(line.parse(), Ok(next));
                next += 1;
                written += 1;
            }
        }
        assert!((LINES / 3..LINES / 2).contains(&written), "{written} of {LINES}");
    }
}
