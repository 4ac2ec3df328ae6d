//! How soon a member answers after it was killed under load, when it must replay what its backend lacks. All servers
//! get the same data first: a fifth of `--keys` puts (200,000) over 10,000 keys, at full speed. They are killed as soon
//! as these are acknowledged, while further puts arrive.

use std::sync::Arc;
use std::time::Instant;

use super::{Case, beside};
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::paced;
use crate::requests::{self, PUT, PUT_KEYS, VALUE_BYTES};
use crate::trial::Trial;

pub const CASE: Case =
    Case { name: "kill-restart", about: "restart after SIGKILL under load, after 200,000 puts", floor: false, run };

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let puts = trial.keys.div_ceil(5);
    let mut server = trial.start()?;
    let control = Arc::new(Control::default());
    let further = paced::spawn(&server, &control, beside::PUT_NAME, None);
    let body =
        |number| requests::put_body(requests::key("put/", number % PUT_KEYS), requests::value(VALUE_BYTES, number));
    let acknowledged =
        trial.fill(&server, requests::each(PUT, puts, body)).and_then(|()| beside::revision(trial, &server));
    server.kill();
    control.stop();
    // This load fails with the kill.
    drop(further.join());
    let acknowledged = acknowledged?;

    let began = Instant::now();
    server.resume()?;
    let revision = beside::revision(trial, &server)?;
    let until_answer = began.elapsed();
    if revision < acknowledged {
        return Err(format!("revision {acknowledged} was acknowledged, but the restart has only {revision}"));
    }
    let row = Row::new(format!("restart after SIGKILL under load, after {puts} puts"));
    Ok(vec![row.with(Figure::UntilAnswer, until_answer.as_secs_f64())])
}
