//! `top`: shows what the members are doing, and who causes it, as `top` does for processes.

mod screen;

use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use kvorum_client::diagnostics::{ActivityRequest, ActivityResponse, Period};
use kvorum_client::{Client, Error};
use kvorum_gateway::json_of;
use prost::Message as _;
use tokio::io::AsyncReadExt as _;
use tokio::signal::unix::{SignalKind, signal};

use super::output::{Answer, Style, Text};
use super::session::{self, Session, error_text};
use super::terminal::{CONTROL_C, EchoOff, window};
use super::why;
use crate::command::{Action, Command, EXIT_ERROR, EXIT_IO, Failure, Flag, Parsed};
use screen::{Order, View};

const ONCE: Flag = Flag::switch("once", "print once and exit, as without a terminal");
const HOUR: Flag = Flag::switch("hour", "show the last hour instead of the last minute");
const SORT: Flag = Flag::text("sort", "sort by time, calls or bytes").or("time");

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// Members sort their lists by time. Longer lists contain also what is first by calls or bytes.
const LIST_MAX: u32 = 50;

pub const COMMAND: Command = Command {
    name: "top",
    operands: "[options]",
    about: "Show the members' current load and the clients that cause it",
    long: "Show live what the members are doing: requests, and what they spend their time on, then the key prefixes, \
        users,\nclients and methods with the most requests, and watchers that lag behind. With authentication, this \
        needs the\nrole root.\n\nKeys: t, c and b sort by time, calls and bytes; m and h show the last minute and \
        hour; q quits.",
    examples: &[
        ("See who causes the load", "kvorumctl top"),
        ("Print who sent most requests in the last hour", "kvorumctl top --once --hour --sort=calls"),
    ],
    flags: &[ONCE, HOUR, SORT],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let order = Order::parse(parsed.value(&SORT))
        .ok_or_else(|| Failure::usage(format!("--{}: time, calls or bytes", SORT.name)))?;
    let view = View { period: if parsed.is_set(&HOUR) { Period::Hour } else { Period::Minute }, order };
    let is_live = !parsed.is_set(&ONCE) && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    session::inspect(parsed, async |session| {
        if is_live {
            return watch(&session, view).await;
        }
        let answer = ask(&session.client, &view).await.map_err(|error| why::failure(&error))?;
        session.printer.print(&Activity { answer, view })
    })
}

async fn ask(client: &Client, view: &View) -> Result<ActivityResponse, Error> {
    let period = view.period.into();
    client.diagnostics().activity(ActivityRequest { period, limit: LIST_MAX, ..ActivityRequest::default() }).await
}

struct Activity {
    answer: ActivityResponse,
    view: View,
}

impl Answer for Activity {
    fn simple(&self, _style: Style, text: &mut Text) {
        screen::lines(&self.answer.members, &self.view, None).iter().for_each(|line| text.line(line));
    }

    fn json(&self, _style: Style) -> Option<String> {
        Some(json_of(&self.answer))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.answer.encode_to_vec())
    }
}

/// Refreshes the screen until the user quits.
async fn watch(session: &Session, mut view: View) -> Result<(), Failure> {
    // A member without diagnostics is an error, not a screen.
    let mut answer = Ok(ask(&session.client, &view).await.map_err(|error| why::failure(&error))?);
    let failed = |error: std::io::Error| Failure::new(EXIT_ERROR, error.to_string());
    let terminal = std::io::stdin();
    let _keys = EchoOff::begin(&terminal).map_err(failed)?;
    let _screen = Screen::open()?;
    let mut input = tokio::io::stdin();
    let mut resized = signal(SignalKind::window_change()).map_err(failed)?;
    let interrupted = session::interrupted()?;
    tokio::pin!(interrupted);
    let mut refresh = tokio::time::interval(REFRESH_INTERVAL);
    refresh.reset();
    loop {
        draw(&answer, &view)?;
        let mut key = [0];
        tokio::select! {
            _ = refresh.tick() => answer = ask(&session.client, &view).await,
            _ = resized.recv() => {}
            () = &mut interrupted => return Ok(()),
            read = input.read(&mut key) => match (read.map_err(failed)?, key[0]) {
                (0, _) | (_, b'q' | b'Q' | CONTROL_C) => return Ok(()),
                (_, key) => {
                    let period = view.period;
                    view.press(key);
                    if view.period != period {
                        answer = ask(&session.client, &view).await;
                    }
                }
            },
        }
    }
}

fn draw(answer: &Result<ActivityResponse, Error>, view: &View) -> Result<(), Failure> {
    let size = window().unwrap_or((80, 24));
    let lines = match answer {
        Ok(answer) => screen::lines(&answer.members, view, Some(size)),
        // The cluster may come back.
        Err(error) => vec![kvorum_base::golang::printable(&error_text(error))],
    };
    let lines: Vec<String> = lines.iter().take(size.1).map(|line| line.chars().take(size.0).collect()).collect();
    // From the upper left corner; the rest of each line and of the screen is erased.
    Screen::write(&format!("\x1b[H{}\x1b[K\x1b[J", lines.join("\x1b[K\r\n")))
}

/// The terminal's second screen. Dropping this returns to the first one, as it was.
struct Screen;

impl Screen {
    fn open() -> Result<Self, Failure> {
        Self::write("\x1b[?1049h\x1b[?25l").map(|()| Self)
    }

    fn write(text: &str) -> Result<(), Failure> {
        let mut output = std::io::stdout().lock();
        output.write_all(text.as_bytes()).and_then(|()| output.flush()).map_err(|_| Failure::silent(EXIT_IO))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // An error means that the terminal is closed.
        let _ = Self::write("\x1b[?25h\x1b[?1049l");
    }
}
