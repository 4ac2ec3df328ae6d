//! Puts and reads of one key through the JSON gateway: 32 connections of HTTP/1.1, with one call at a time on each.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::Case;
use crate::control::Control;
use crate::figures::Row;
use crate::json::{JsonClient, base64};
use crate::load;
use crate::requests::{self, VALUE_BYTES};
use crate::trial::Trial;

const CONNECTIONS: u64 = 32;
const NAME: &str = "json/";

pub const PUT: Case = Case {
    name: "gateway-put",
    about: "put 256 B as JSON, 32 connections x 1",
    floor: false,
    run: |trial| {
        let body = |key| format!(r#"{{"key":"{key}","value":"{}"}}"#, base64(requests::value(VALUE_BYTES, 0)));
        run(trial, PUT.about, "/v3/kv/put", body)
    },
};

pub const RANGE: Case = Case {
    name: "gateway-range",
    about: "range of one key as JSON, linearizable, 32 connections x 1",
    floor: false,
    run: |trial| run(trial, RANGE.about, "/v3/kv/range", |key| format!(r#"{{"key":"{key}"}}"#)),
};

/// Each connection has a key of its own, from which `body` makes its request.
fn run(trial: &Trial, label: &str, path: &'static str, body: fn(String) -> String) -> Result<Vec<Row>, String> {
    let server = trial.start()?;
    trial.fill(&server, requests::fill(NAME, CONNECTIONS, VALUE_BYTES))?;
    let address = server.address();
    let control = Arc::new(Control::default());
    let running = load::spawn_thread(&control, move |control, tally| async move {
        let repeat = async |number| -> Result<(), String> {
            let mut client = JsonClient::open(address).await?;
            let body = Bytes::from(body(base64(requests::key(NAME, number))));
            loop {
                let started = Instant::now();
                client.call(path, body.clone()).await?;
                if control.recording() {
                    tally.borrow_mut().record(started.elapsed());
                }
            }
        };
        try_join_all((0..CONNECTIONS).map(repeat)).await.map(drop)
    });
    Ok(vec![trial.record(&server, &control, vec![running])?.row(label, 0)])
}
