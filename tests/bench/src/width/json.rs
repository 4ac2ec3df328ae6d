//! The JSON gateway and the pages for monitoring, over HTTP/1.

use std::io::BufRead;

use http::Method;
use kvorum_testkit::http::try_begin;

use super::calls::{TXN_OPERATIONS, expect_items, prefix};
use super::data::STORED;
use super::session::{Run, Session, text};
use super::table::{grows, same};
use crate::json::{JsonClient, base64};

pub fn measure(run: &Run) -> Result<(), String> {
    let (server, session) = run.start_filled()?;
    let session = Session { label: "HTTP: ", ..session };
    let (data, keys) = (run.data, run.data.keys);
    let mut client = run.wait(JsonClient::open(session.address))?;
    // A reply must have the word `count` times. A request without a body is a GET.
    let mut call = |path, body: &str, word, count| {
        let method = if body.is_empty() { Method::GET } else { Method::POST };
        let reply = run.wait(client.send(method, path, body.to_owned().into()))?.to_bytes();
        expect_items(String::from_utf8_lossy(&reply).matches(word).count() as u64, count)
    };

    let all = format!(r#""key":"{}","range_end":"{}""#, base64(STORED), base64(prefix(STORED).range_end));
    let one: String = data.picks(1, keys).map(|number| base64(data.key(STORED, number))).collect();
    let range = "/v3/kv/range";
    for (feature, path, body, word, count) in [
        (same("get"), range, format!(r#"{{"key":"{one}"}}"#), r#""key""#, 1),
        (grows("range of N keys"), range, format!("{{{all}}}"), r#""key""#, keys),
        (grows("range of N keys, keys only"), range, format!(r#"{{{all},"keys_only":true}}"#), r#""key""#, keys),
        (same("/health"), "/health", String::new(), r#""true""#, 1),
        (same("/readyz"), "/readyz", String::new(), "ok", 1),
        (same("/version"), "/version", String::new(), "etcdserver", 1),
        (same("/metrics"), "/metrics", String::new(), "\netcd_server_has_leader 1", 1),
    ] {
        session.repeated(feature, 1, || call(path, &body, word, count));
    }

    let watch = format!(r#"{{"create_request":{{{all},"start_revision":1}}}}"#);
    session.repeated(grows("watch catch-up of N events"), 1, || {
        let mut lines = try_begin(server.member.url(), "POST", "/v3/watch", &watch).map_err(text)?.1.lines();
        let mut events = 0;
        while events < keys {
            events += lines.next().ok_or("the watch has ended")?.map_err(text)?.matches(r#""kv""#).count() as u64;
        }
        expect_items(events, keys)
    });

    let put =
        |number, value| format!(r#"{{"key":"{}","value":"{}"}}"#, base64(data.key(STORED, number)), base64(value));
    let usual = |number| put(number, data.put(STORED, number).value);
    let puts: Vec<_> = (0..TXN_OPERATIONS).map(|number| format!(r#"{{"request_put":{}}}"#, usual(number))).collect();
    let txn = format!(r#"{{"success":[{}]}}"#, puts.join(","));
    for (feature, path, body, times, word, count) in [
        (same("put"), "/v3/kv/put", usual(0), 200, "header", 1),
        (grows("put of 25 N bytes"), "/v3/kv/put", put(0, data.value(25 * keys as usize, 0)), 10, "header", 1),
        (same("txn of 100 puts"), "/v3/kv/txn", txn, 20, "response_put", TXN_OPERATIONS),
    ] {
        session.once(feature, times, || (0..times).try_for_each(|_| call(path, &body, word, count)));
    }
    Ok(())
}
