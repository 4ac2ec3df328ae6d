//! What a flood of logins does to other clients: 1000 attempts a second, every second one with a wrong password, each
//! with a timeout of five seconds. Puts and reads by a user with a token continue at a fixed moderate rate, first
//! alone, then during the flood. Passwords are hashed at the server's default cost.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::{Case, auth, beside};
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::load;
use crate::server::Server;
use crate::streams::Channel;
use crate::trial::{self, Measured, Trial};
use crate::wire;

const ATTEMPTS_PER_SECOND: u32 = 1000;
const CONNECTIONS: usize = 10;
const TIMEOUT: Duration = Duration::from_secs(5);
const USER: &str = "app";
/// Quiet periods and floods alternate.
const ROUNDS: u32 = 3;
/// Enough time for the server to compute all queued password hashes.
const SETTLING_TIME: Duration = Duration::from_secs(5);

pub const CASE: Case = Case { name: "logins", about: "puts and reads beside 1000 logins a second", floor: false, run };

/// How many logins had which outcome.
#[derive(Clone, Copy, Default)]
struct LoginOutcomes {
    succeeded: u32,
    /// The password was wrong, and the server said so.
    refused: u32,
    too_many: u32,
    timed_out: u32,
}

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let server = trial.start()?;
    auth::prepare(&server, USER, &[beside::PUT_NAME])?;
    auth::enable(&server)?;
    let token = auth::log_in(&server, USER)?;
    let period = Trial { time: trial.time / ROUNDS, ..trial.clone() };
    let measure = || beside::with_reads(&period, &server, Some(&token), |control| control.wait(period.time));
    let mut quiet = measure()?;
    let mut during = None::<Measured>;
    let mut outcomes = LoginOutcomes::default();
    let mut took = Duration::ZERO;
    for round in 0..ROUNDS {
        let control = Arc::new(Control::default());
        let began = Instant::now();
        let (sender, receiver) = mpsc::channel();
        let flood = spawn(&server, &control, sender);
        let measured = measure();
        took += began.elapsed();
        control.stop();
        flood.join().map_err(|_| "the flood panicked".to_owned())??;
        let further = receiver.try_iter().last().unwrap_or_default();
        outcomes.add(further);
        match &mut during {
            Some(during) => during.add(measured?),
            first => *first = Some(measured?),
        }
        if round + 1 < ROUNDS {
            // Logins that still wait for a thread would disturb the quiet period.
            std::thread::sleep(SETTLING_TIME);
            quiet.add(measure()?);
        }
    }
    let during = during.expect("there was a round");
    let what = format!("beside {ATTEMPTS_PER_SECOND} logins/s");
    let mut rows = beside::rows_of("put", 0, &what, &quiet, &during);
    rows.extend(beside::rows_of("range", 1, &what, &quiet, &during));
    for (label, count) in [
        ("logins let in", outcomes.succeeded),
        ("logins with a wrong password, told so", outcomes.refused),
        ("logins told \"too many requests\"", outcomes.too_many),
        ("logins given up after 5 s", outcomes.timed_out),
    ] {
        rows.push(Row::new(label).with(Figure::PerSecond, f64::from(count) / took.as_secs_f64()));
    }
    Ok(rows)
}

impl LoginOutcomes {
    fn add(&mut self, other: LoginOutcomes) {
        self.succeeded += other.succeeded;
        self.refused += other.refused;
        self.too_many += other.too_many;
        self.timed_out += other.timed_out;
    }
}

/// Sends logins until it is stopped, and reports the counts at intervals.
fn spawn(server: &Server, control: &Arc<Control>, sender: mpsc::Sender<LoginOutcomes>) -> trial::Running {
    let address = server.address();
    load::spawn_thread(control, move |_, _| async move {
        let bodies = [auth::PASSWORD, "incorrect"].map(|password| wire::frame(&auth::login(USER, password)));
        let mut channels = Vec::new();
        for _ in 0..CONNECTIONS {
            channels.push(Channel::open(address).await?);
        }
        let outcomes = Rc::new(RefCell::new(LoginOutcomes::default()));
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / ATTEMPTS_PER_SECOND);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let mut attempts = JoinSet::new();
        for number in 0.. {
            ticks.tick().await;
            while let Some(ended) = attempts.try_join_next() {
                ended.map_err(|error| error.to_string())??;
            }
            let channel = channels[number / 2 % CONNECTIONS].clone();
            let body = bodies[number % 2].clone();
            attempts.spawn_local(attempt(channel, body, Rc::clone(&outcomes)));
            if number % (ATTEMPTS_PER_SECOND as usize / 10) == 0 {
                sender.send(*outcomes.borrow()).map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    })
}

async fn attempt(channel: Channel, body: Bytes, outcomes: Rc<RefCell<LoginOutcomes>>) -> Result<(), String> {
    let ended = tokio::time::timeout(TIMEOUT, channel.call(auth::AUTHENTICATE, body)).await;
    let mut outcomes = outcomes.borrow_mut();
    match ended {
        Err(_) => outcomes.timed_out += 1,
        Ok(Ok(_)) => outcomes.succeeded += 1,
        Ok(Err(text)) if text.contains("too many requests") => outcomes.too_many += 1,
        Ok(Err(text)) if text.contains("authentication failed") => outcomes.refused += 1,
        Ok(Err(text)) => return Err(text),
    }
    Ok(())
}
