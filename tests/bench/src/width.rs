//! `kvorum-bench compare --width`: the CPU time of one operation of each feature, in etcd and in Kvorum, on a small
//! input and on one ten times larger. The fixed cases time the main paths; this finds the features that nobody tuned.
//!
//! Each *part* starts a member of its own and measures a group of features. A figure is the user and system time of one
//! process: the member, or the proxy or tool that the row names. `compare-clients` measures the Rust client.

mod calls;
mod data;
mod session;
mod table;
mod tool;

mod archive;
mod auth;
mod connections;
mod json;
mod kvorumctl;
mod kvorumutl;
mod leases;
mod locks;
mod maintenance;
mod proxies;
mod reads;
mod watches;
mod writes;

use std::path::Path;
use std::time::Instant;

use self::data::{Data, SCALES};
use self::session::Run;
use self::table::{Sample, Side, Table, same};
use crate::isolation::on_own_thread;
use crate::server::Program;

/// A name and its measurements. An error means that the part could not prepare its next features.
pub type Part = (&'static str, fn(&Run) -> Result<(), String>);

const PARTS: [Part; 13] = [
    ("reads", reads::measure),
    ("writes", writes::measure),
    ("watches", watches::measure),
    ("leases", leases::measure),
    ("locks", locks::measure),
    ("auth", auth::measure),
    ("connections", connections::measure),
    ("maintenance", maintenance::measure),
    ("json", json::measure),
    ("proxies", proxies::measure),
    ("kvorumctl", kvorumctl::measure),
    ("kvorumutl", kvorumutl::measure),
    ("archive", archive::measure),
];

/// Measures the parts and prints the table. Fails if a row failed or misses a bar.
pub fn run(etcd: &Program, kvorum: &Program, folder: &Path, seed: u64, parts: &[Part]) -> Result<(), String> {
    let began = Instant::now();
    let mut table = Table::default();
    for (name, part) in parts {
        for (size, scale) in SCALES.into_iter().enumerate() {
            for (side, program) in [(Side::Etcd, etcd), (Side::Kvorum, kvorum)] {
                eprintln!("{:4} s: {name}, {}, scale {scale}", began.elapsed().as_secs(), program.name);
                let mut samples = Vec::new();
                let outcome = on_own_thread(|| {
                    let run = Run::new(side, program, folder, Data::draw(seed, scale))?;
                    let outcome = part(&run);
                    samples = run.samples.take();
                    outcome
                });
                samples.extend(outcome.err().map(|error| Sample::new(same(format!("part {name}")), Err(error))));
                table.add(side, size, samples);
            }
        }
    }

    println!("{}\n\n{}", Data::draw(seed, SCALES[0]), table.markdown());
    let misses = table.misses();
    let summary = format!("{misses} of {} rows failed or miss a bar ({} s)", table.rows(), began.elapsed().as_secs());
    if misses > 0 {
        return Err(summary);
    }
    println!("{summary}");
    Ok(())
}

/// The parts in a list with commas, or all parts.
pub fn select(names: Option<&str>) -> Result<Vec<Part>, String> {
    let find = |name| {
        let found = PARTS.into_iter().find(|part| part.0 == name);
        found.ok_or_else(|| format!("no part {name}; the parts are {}", PARTS.map(|part| part.0).join(", ")))
    };
    names.map_or_else(|| Ok(PARTS.to_vec()), |names| names.split(',').map(find).collect())
}
