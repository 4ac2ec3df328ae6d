//! What a defragmentation does to puts and to ranges of one key. A physical compaction has removed nine tenths of
//! `--keys` revisions (1,000,000), so most of the file is free. Puts and ranges continue at a fixed moderate rate,
//! first alone, then until `Maintenance.Defragment` on another connection is answered.

use kvorum_api::etcdserverpb::{CompactionRequest, DefragmentRequest};

use super::recovery::file_bytes;
use super::{Case, beside};
use crate::device::Counter;
use crate::figures::{Figure, Row};
use crate::requests::{COMPACT, DEFRAGMENT};
use crate::trial::Trial;
use crate::wire;

pub const CASE: Case =
    Case { name: "defragment", about: "puts and reads while a file of mostly free pages is shrunk", floor: false, run };

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let server = trial.start()?;
    beside::fill(trial, &server, "defragment/", trial.keys)?;
    let revision = beside::revision(trial, &server)?;
    trial.call(&server, COMPACT, wire::frame(&CompactionRequest { revision, physical: true }))?;
    beside::settle();
    let before = file_bytes(trial, &server)?;
    let quiet = beside::with_reads(trial, &server, None, |control| control.wait(trial.time))?;
    let written = Counter::start(&trial.folder);
    let request = wire::frame(&DefragmentRequest {});
    let during = beside::with_reads(trial, &server, None, |_| trial.call(&server, DEFRAGMENT, request))?;
    let written = written.bytes();
    let after = file_bytes(trial, &server)?;
    let what = "while the database is shrunk";
    let mut rows = beside::rows_of("put", 0, what, &quiet, &during);
    rows.extend(beside::rows_of("range", 1, what, &quiet, &during));
    rows.push(Row::new("the database before the shrink").with(Figure::FileSize, before));
    rows.push(
        Row::new(format!("the shrink after {} revisions were compacted", trial.keys))
            .with(Figure::FileSize, after)
            .with(Figure::UntilFinished, during.elapsed().as_secs_f64())
            .with_known(Figure::Written, written),
    );
    Ok(rows)
}
