//! `archive diff`: the keys that differ between two points of an archive. It asks no cluster.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use kvorum_archive::{Entry, Error, Point};
use kvorum_base::{golang, units};
use kvorum_client::LeaseId;
use serde_json::{Value, json};

use super::keys::{Archived, EXACT, Keys, Selection};
use crate::archive::{self, Source, TIMELINE, Wanted, point_json};
use crate::command::{Action, Command, Failure, Flag, Parsed};
use crate::ctl::global::Settings;
use crate::ctl::output::{Answer, Style, Text};
use crate::runtime::block_on;

const FROM: Flag = Flag::text("from", "the first point: a time such as 14:05, an age such as -10m, or a revision");
const TO: Flag = Flag::text("to", "the second point").or("latest");
const TO_TIMELINE: Flag = Flag::count("to-timeline", "timeline of the second point, if it is not --timeline");
const KEYS_ONLY: Flag = Flag::switch("keys-only", "print no values");
const WHOLE_VALUES: Flag = Flag::switch("whole-values", "do not shorten long values");

/// Longer values are shortened in text.
const SHOWN_BYTES_MAX: usize = 60;

pub const COMMAND: Command = Command {
    name: "diff",
    operands: "[prefix]",
    about: "Show the keys that were added, changed or deleted between two points",
    long: "Show the keys whose value or lease differs between two points, and when each was last written. Reads only \
        the\narchive, and needs no cluster.",
    examples: &[
        ("The last ten minutes", "kvorumctl archive diff --archive /mnt/archive --from -10m /app/"),
        ("Between two times", "kvorumctl archive diff --archive /mnt/archive --from 14:00 --to 14:05 --keys-only"),
    ],
    flags: &[FROM, TO, TO_TIMELINE, EXACT, KEYS_ONLY, WHOLE_VALUES],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let printer = Settings::read(parsed)?.printer;
    let selection = Selection::read(parsed)?;
    let to_timeline = if parsed.is_given(&TO_TIMELINE) { &TO_TIMELINE } else { &TIMELINE };
    let source = Source::open(parsed)?;
    let first = Wanted::read(parsed, &FROM, &TIMELINE)?;
    let second = Wanted::read(parsed, &TO, to_timeline)?;
    block_on(async {
        let from = source.choose(&first).await?;
        let to = source.choose(&second).await?;
        let is_selected = |key: &[u8]| selection.contains(key);
        let is_forward = from.timeline == to.timeline && (from.index, from.revision) <= (to.index, to.revision);
        let second_side = match is_forward {
            true => written_between(&source, &from, &to, &selection).await,
            false => Keys::at(&source, &to, is_selected).await.map(|keys| (keys, BTreeMap::new())),
        };
        let (after, written) = second_side.map_err(|error| source.failure_at(&error, &second))?;
        let may_differ = |key: &[u8]| if is_forward { written.contains_key(key) } else { is_selected(key) };
        let before = Keys::at(&source, &from, may_differ).await.map_err(|error| source.failure_at(&error, &first))?;
        let shown_bytes_max = if parsed.is_set(&WHOLE_VALUES) { usize::MAX } else { SHOWN_BYTES_MAX };
        let shows_values = !parsed.is_set(&KEYS_ONLY);
        printer.print(&Diff { from, to, before, after, written, shows_values, shown_bytes_max })
    })
}

/// What became of the keys that were written after `from`, and the last write of each.
async fn written_between(
    source: &Source,
    from: &Point,
    to: &Point,
    selection: &Selection,
) -> Result<(Keys, BTreeMap<Bytes, Point>), Error> {
    let mut keys = Keys::default();
    let mut written = BTreeMap::new();
    let mut receive = |entry: Entry| {
        for operation in &entry.operations {
            written.extend(keys.apply(operation, |key| selection.contains(key))?.map(|key| (key, entry.point)));
        }
        Ok(())
    };
    source.archive.changes(from, to, &mut receive).await?;
    Ok((keys, written))
}

struct Diff {
    from: Point,
    to: Point,
    before: Keys,
    after: Keys,
    /// Empty unless `to` follows `from` on one timeline.
    written: BTreeMap<Bytes, Point>,
    shows_values: bool,
    shown_bytes_max: usize,
}

struct Change<'a> {
    kind: &'static str,
    key: &'a Bytes,
    before: Option<&'a Archived>,
    after: Option<&'a Archived>,
}

impl Diff {
    /// Ordered by key.
    fn changes(&self) -> Vec<Change<'_>> {
        let before = &self.before.by_name;
        let after = &self.after.by_name;
        let mut keys: Vec<&Bytes> =
            before.keys().chain(after.keys().filter(|key| !before.contains_key(*key))).collect();
        keys.sort();
        let change = |key| {
            let before = before.get::<Bytes>(key);
            let after = after.get::<Bytes>(key);
            let kind = if before.is_none() {
                "added"
            } else if after.is_none() {
                "deleted"
            } else {
                "changed"
            };
            (before != after).then_some(Change { kind, key, before, after })
        };
        keys.into_iter().filter_map(change).collect()
    }

    fn value_text(&self, Archived { value, lease }: &Archived) -> String {
        let mut text = golang::quote(&value[..value.len().min(self.shown_bytes_max)]);
        if value.len() > self.shown_bytes_max {
            text += &format!("... ({})", units::size(value.len() as u64));
        }
        if *lease == 0 { text } else { format!("{text}, lease {}", LeaseId(*lease)) }
    }
}

impl Answer for Diff {
    fn simple(&self, _: Style, text: &mut Text) {
        let changes = self.changes();
        for Change { kind, key, before, after } in &changes {
            let when = |point: &Point| format!(" at revision {}, {}", point.revision, archive::time_text(point.time));
            text.line(format!(
                "{kind:7} {}{}",
                golang::quote(key),
                self.written.get(*key).map(when).unwrap_or_default()
            ));
            for (sign, side) in [('-', before), ('+', after)] {
                if let Some(side) = side.filter(|_| self.shows_values) {
                    text.line(format!("      {sign} {}", self.value_text(side)));
                }
            }
        }
        let count = |kind| changes.iter().filter(|change| change.kind == kind).count();
        text.line(format!("{} added, {} changed, {} deleted", count("added"), count("changed"), count("deleted")));
    }

    fn json(&self, _: Style) -> Option<String> {
        let side = |side: &Archived| {
            let value = self.shows_values.then(|| BASE64_STANDARD.encode(&side.value));
            json!({ "value": value, "lease": side.lease })
        };
        let change = |change: Change<'_>| {
            json!({
                "change": change.kind,
                "key": BASE64_STANDARD.encode(change.key),
                "before": change.before.map(side),
                "after": change.after.map(side),
                "written": self.written.get(change.key).map(point_json),
            })
        };
        let changes: Value = self.changes().into_iter().map(change).collect();
        Some(json!({ "from": point_json(&self.from), "to": point_json(&self.to), "changes": changes }).to_string())
    }
}
