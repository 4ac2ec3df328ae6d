//! The pictures in the book: Kvorum's speed compared with etcd's, drawn from the tables of `docs/performance.md`, and
//! the path of a request through a member. `cargo xtask pictures` writes them; `cargo xtask check` compares them.

use std::fmt::Write;
use std::fs;
use std::path::Path;

pub const MEASURED: &str = "docs/performance.md";
const SPEED: &str = "docs/speed.svg";
const MEMBER: &str = "docs/member.svg";

/// The case of each table row to show, and its title in the picture. All are from one table: one machine and one build.
const SHOWN: &[(&str, &str)] = &[
    ("put-10x50", "put, 10 x 50"),
    ("cluster-put", "put, three members"),
    ("put-1x1", "put, one at a time"),
    ("range-one", "get, 10 x 50"),
    ("range-1000", "list of 1,000 keys"),
    ("keepalive", "lease renewals"),
];

/// Colours that are readable on white and on black.
const STYLE: &str = "<style>text{font:14px system-ui,sans-serif;fill:#57606a}.strong{font-weight:600;fill:#24292f}\
    .ours{fill:#2da44e}.theirs{fill:#8c959f}.box{fill:none;stroke:#8c959f;stroke-width:1.5}\
    .arrow{fill:none;stroke:#2da44e;stroke-width:2;marker-end:url(#head)}.head{fill:#2da44e}\
    @media(prefers-color-scheme:dark){text{fill:#9da7b3}.strong{fill:#e6edf3}}</style>";

/// Writes both pictures.
pub fn write(root: &Path) -> Result<(), String> {
    for (name, picture) in draw(root)? {
        fs::write(root.join(name), picture).map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(())
}

/// Fails if a committed picture is stale.
pub fn check(root: &Path) -> Result<(), String> {
    for (name, picture) in draw(root)? {
        if fs::read_to_string(root.join(name)).ok() != Some(picture) {
            return Err(format!("{name} is stale: run `cargo xtask pictures`"));
        }
    }
    Ok(())
}

fn draw(root: &Path) -> Result<[(&'static str, String); 2], String> {
    let tables = fs::read_to_string(root.join(MEASURED)).map_err(|error| format!("{MEASURED}: {error}"))?;
    Ok([(SPEED, speed(&tables)?), (MEMBER, member())])
}

/// A pair of bars for each row; the longer one always has the full width.
fn speed(tables: &str) -> Result<String, String> {
    const LEFT: f64 = 165.0;
    const WIDTH: f64 = 425.0;
    let mut bars = String::new();
    for (number, (case, title)) in SHOWN.iter().enumerate() {
        let Rates { etcd, kvorum, ratio } = per_second(tables, case)?;
        let top = 34 + 44 * number;
        let middle = top + 19;
        let longest = etcd.max(kvorum);
        add(&mut bars, format_args!("<text x='0' y='{middle}' class='strong'>{title}</text>"));
        for (offset, rate, class) in [(0, etcd, "theirs"), (15, kvorum, "ours")] {
            let y = top + offset;
            let width = (WIDTH * rate / longest).max(1.0);
            add(&mut bars, format_args!("<rect x='{LEFT}' y='{y}' width='{width:.0}' height='13' class='{class}'/>"));
        }
        let x = LEFT + WIDTH + 12.0;
        add(&mut bars, format_args!("<text x='{x}' y='{middle}' class='strong'>{ratio:.1}x</text>"));
    }
    let height = 40 + 44 * SHOWN.len();
    Ok(format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 660 {height}' role='img'>\n\
         <title>Requests per second: Kvorum beside etcd</title>\n{STYLE}\n\
         <text x='{LEFT}' y='16'>requests per second: <tspan class='theirs'>■</tspan> etcd \
         <tspan class='ours'>■</tspan> Kvorum, same machine</text>\n{bars}</svg>\n"
    ))
}

/// Requests per second. The ratio is that of the rates before they were rounded.
#[derive(Debug, PartialEq)]
struct Rates {
    etcd: f64,
    kvorum: f64,
    ratio: f64,
}

/// The rates in the row of this case, from a cell such as `42,000 → 190,000 (4.4x)`.
fn per_second(tables: &str, case: &str) -> Result<Rates, String> {
    let missing = || format!("{MEASURED} has no row `{case}` with requests per second");
    let row = tables.lines().find_map(|line| line.strip_prefix(&format!("| `{case}` |"))).ok_or_else(missing)?;
    let cell = row.split('|').nth(1).ok_or_else(missing)?;
    let numbers: Vec<f64> =
        cell.split_whitespace().filter_map(|word| word.replace([',', '(', 'x', ')'], "").parse().ok()).collect();
    match numbers[..] {
        [etcd, kvorum, ratio] => Ok(Rates { etcd, kvorum, ratio }),
        _ => Err(missing()),
    }
}

/// The path of a request, from the client to the disk and to the watchers.
fn member() -> String {
    // Left, top, title, explanation.
    let boxes = [
        (0, 80, "clients", "any etcd client, gRPC"),
        (225, 80, "connection threads", "decode, check, serve reads"),
        (450, 0, "raft", "order of writes, votes"),
        (450, 80, "log", "one sync for many writes"),
        (450, 160, "store", "applies what is committed"),
        (675, 0, "other members", "Kvorum or etcd 3.7"),
        (675, 160, "database", "LMDB, after 5 s or 1 MiB"),
        (225, 160, "answers, watches", "each change encoded once"),
    ];
    let arrows = [
        "M190 112H223",
        "M415 96L448 42",
        "M545 62V78",
        "M545 142V158",
        "M640 30H673",
        "M640 190H673",
        "M448 190H417",
        "M223 190L130 144",
    ];
    let mut shapes = String::new();
    for (left, top, title, explanation) in boxes {
        let x = left + 12;
        let first = top + 26;
        let second = top + 46;
        add(&mut shapes, format_args!("<rect x='{left}' y='{top}' width='190' height='60' rx='6' class='box'/>"));
        add(&mut shapes, format_args!("<text x='{x}' y='{first}' class='strong'>{title}</text>"));
        add(&mut shapes, format_args!("<text x='{x}' y='{second}' style='font-size:12px'>{explanation}</text>"));
    }
    for path in arrows {
        add(&mut shapes, format_args!("<path d='{path}' class='arrow'/>"));
    }
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='-2 -2 870 226' role='img'>\n\
         <title>The way of a request through a member</title>\n{STYLE}\n\
         <defs><marker id='head' viewBox='0 0 8 8' refX='7' refY='4' markerWidth='5' markerHeight='5' orient='auto'>\
         <path d='M0 0L8 4L0 8z' class='head'/></marker></defs>\n{shapes}</svg>\n"
    )
}

fn add(picture: &mut String, shape: std::fmt::Arguments<'_>) {
    writeln!(picture, "{shape}").expect("writing to a string cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_come_from_the_matching_row() {
        let table = "| `put-1` | one | 1 → 2 |\n| `put` | many | 4,210 → 186,764 (44.36x) | 22.3 → 7.47 |\n";
        assert_eq!(per_second(table, "put"), Ok(Rates { etcd: 4_210.0, kvorum: 186_764.0, ratio: 44.36 }));
        assert!(per_second(table, "range").is_err());
    }
}
