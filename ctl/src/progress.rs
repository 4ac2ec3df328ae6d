//! A progress bar on standard error, which is erased at the end. If standard error is not a terminal, nothing is
//! written, or a line now and then.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

/// The shortest time between two updates of the bar.
const DRAW_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two lines where there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

const BAR_CELLS: u64 = 40;

/// A progress bar. Dropping it erases it.
pub struct Progress {
    is_shown: bool,
    /// Formats a count, for example as bytes.
    format_count: fn(u64) -> String,
    last_drawn: Option<Instant>,
    next_line: Option<Instant>,
}

impl Progress {
    pub fn new(format_count: fn(u64) -> String) -> Self {
        Self { is_shown: std::io::stderr().is_terminal(), format_count, last_drawn: None, next_line: None }
    }

    /// For a command that may run for minutes in a job, whose log is all that the operator sees.
    pub fn with_lines(mut self) -> Self {
        self.next_line = (!self.is_shown).then(|| Instant::now() + LINE_INTERVAL);
        self
    }

    pub fn set(&mut self, done: u64, total: u64) {
        let is_due = self.last_drawn.is_none_or(|instant| instant.elapsed() >= DRAW_INTERVAL);
        if self.is_shown && is_due {
            self.last_drawn = Some(Instant::now());
            // The command must not fail because of its progress bar.
            let _ = write!(std::io::stderr(), "\r{}\x1b[K", line(done, total, self.format_count));
        } else if done < total && self.next_line.is_some_and(|due| Instant::now() >= due) {
            self.next_line = Some(Instant::now() + LINE_INTERVAL);
            let _ = writeln!(std::io::stderr(), "{}", line(done, total, self.format_count));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.last_drawn.is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

/// `[=====>    ] 12 MB of 24 MB, 50%`.
fn line(done: u64, total: u64, format_count: fn(u64) -> String) -> String {
    let total = total.max(done).max(1);
    let scaled = |scale: u64| (u128::from(done) * u128::from(scale) / u128::from(total)) as usize;
    let cells = scaled(BAR_CELLS);
    let width = BAR_CELLS as usize;
    let bar = format!("{}{}", "=".repeat(cells), if cells < width { ">" } else { "" });
    format!("[{bar:width$}] {} of {}, {}%", format_count(done), format_count(total), scaled(100))
}

#[cfg(test)]
mod tests {
    use super::line;

    #[test]
    fn the_length_of_the_bar_shows_the_progress() {
        let format_count = |count: u64| count.to_string();
        let cases = [
            (0, 10, "[>                                       ] 0 of 10, 0%"),
            (5, 10, "[====================>                   ] 5 of 10, 50%"),
            (10, 10, "[========================================] 10 of 10, 100%"),
            (0, 0, "[>                                       ] 0 of 1, 0%"),
        ];
        for (done, total, expected) in cases {
            assert_eq!(line(done, total, format_count), expected);
        }
    }
}
