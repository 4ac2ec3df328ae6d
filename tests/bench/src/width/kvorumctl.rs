//! `kvorumctl` beside `etcdctl`: short commands, and much output in each format.

use kvorum_api::etcdserverpb::PutRequest;

use super::calls::{Calls, TXN_OPERATIONS};
use super::data::STORED;
use super::leases;
use super::session::{Run, Session};
use super::table::{Bar, Side, grows, same};
use super::tool::{NEW, ctl};
use crate::json::base64;

/// The exit codes of `why` with a diagnosis. Its findings depend on the machine.
const DIAGNOSED: &[i32] = &[0, 10, 11];

pub fn measure(run: &Run) -> Result<(), String> {
    let (_server, session) = run.start_filled()?;
    let (data, keys) = (run.data, run.data.keys);
    let last = data.key(STORED, keys - 1);
    for (name, arguments, prints) in [
        ("get", &*format!("get {last}"), &*last),
        ("put", "put key value", "OK"),
        ("endpoint status", "endpoint status -w table", "true"),
        ("endpoint health", "endpoint health -w json", "true"),
        ("member list", "member list", "started"),
    ] {
        ctl(&session, arguments, prints).measure(same(name).bar(Bar::Etcd));
    }

    let hex: String = last.bytes().map(|byte| format!("\\x{byte:02x}")).collect();
    let formats = [("-w simple", &last), ("-w json", &base64(&last)), ("-w fields", &last), ("--hex", &hex)];
    for (flag, prints) in formats {
        let watch = ctl(&session, &format!("watch --prefix {STORED} --rev=1 {flag}"), prints).exiting_with(&[]);
        watch.measure(grows(format!("watch {flag}, N events")));
    }
    for (flag, prints) in formats.into_iter().chain([("-w protobuf", &last), ("--keys-only", &last)]) {
        ctl(&session, &format!("get --prefix {STORED} {flag}"), prints).measure(grows(format!("get {flag}, N keys")));
    }
    ctl(&session, &format!("snapshot save {NEW}"), "saved").measure(grows("snapshot save, N keys"));
    if run.side == Side::Kvorum {
        own_commands(&session);
    }

    // The format `fields` escapes text by the Unicode category of each character.
    let chinese = |number| {
        let letters = data.value(333, number).into_iter().filter_map(|byte| char::from_u32(0x4e00 + u32::from(byte)));
        PutRequest { value: letters.collect::<String>().into(), lease: 1, ..data.put("/text/", number) }
    };
    session.send(&leases::grant(keys / 4))?;
    session.send(&Calls::fill(keys / 4, chinese))?;
    let puts = (0..TXN_OPERATIONS).map(|n| format!("put k{n} {}\n", base64(data.value(keys as usize / 4, n))));
    let txn = format!("\n{}\n\n", puts.collect::<String>());
    let value = base64(data.value(50 * keys as usize, 0));
    for (name, arguments, input, prints) in [
        ("get -w fields, N/4 Chinese values", "get --prefix /text/ -w fields", "", &*data.key("/text/", keys / 4 - 1)),
        ("lease list, N/4 leases", "lease list", "", "0000000000000"),
        ("lease timetolive --keys, N/4 keys", "lease timetolive 1 --keys", "", "/text/"),
        ("put of 67 N bytes from standard input", "put large", &value, "OK"),
        ("txn of 100 puts of N/3 bytes", "txn", &txn, "SUCCESS"),
    ] {
        ctl(&session, arguments, prints).reading(input).measure(grows(name));
    }
    let delete = ctl(&session, &format!("del --prefix {STORED} --prev-kv --hex"), &hex);
    delete.measure_once(grows("del --prev-kv --hex, N keys"));
    Ok(())
}

/// The commands that `etcdctl` lacks.
fn own_commands(session: &Session) {
    let data = session.run.data;
    let why = ctl(session, "why -w json", "member_id").exiting_with(DIAGNOSED);
    why.measure(same("why").bar(Bar::GrowthOnly));
    session.repeated(same("diagnosis in the member").bar(Bar::GrowthOnly), 1, || why.cost().map(drop));

    let ls = ctl(session, "ls /", "stored/");
    ls.measure(grows("ls, a directory of N keys").bar(Bar::GrowthOnly));
    let history = ctl(session, &format!("history {}", data.key(STORED, 0)), "PUT");
    history.measure(same("history of one key").bar(Bar::GrowthOnly));
}
