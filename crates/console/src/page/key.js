// One key: its value, its history with the differences between any two revisions, and changes to it.

import { openAction } from "./actions.js";
import { Code, call } from "./api.js";
import { equal, fromBase64, fromText, printable, toBase64 } from "./bytes.js";
import { differences } from "./diff.js";
import { alertBox, h, replace, verbatim, waiting } from "./dom.js";
import { identifier, integer, number, operands, size } from "./format.js";
import { decode, textBlock } from "./values.js";

const REVISIONS_PER_PAGE = 10;
/** Longer texts are compared only up to here. */
const COMPARED_CHARACTERS_MAX = 500_000;
/** Each line of a comparison is an element of the page. */
const DIFFERENCE_LINES_MAX = 2000;

/** Fills `detail`. Calls `changed` after a deletion. */
export async function showKey(detail, key, signal, changed) {
  const reload = () => showKey(detail, key, signal, changed);
  const heading = h("h2", { class: "key" }, h("bdi", {}, printable(key)));
  // The previous key stays until there is something to show instead of it.
  const patience = setTimeout(() => replace(detail, heading, waiting()), 100);
  detail.shown = key;
  let revisions;
  try {
    revisions = await readRevisions(key, 0, signal);
  } catch (error) {
    clearTimeout(patience);
    if (!signal.aborted && detail.shown === key) replace(detail, back(), heading, alertBox(refusal(error)));
    return;
  }
  clearTimeout(patience);
  if (detail.shown !== key) return;
  const [current] = revisions.found;
  if (!current) {
    replace(detail, back(), heading, h("p", { class: "message" }, "This key does not exist."));
    return;
  }
  const history = h("div", {});
  const showCurrent = () => replace(history, historyOf(key, revisions, signal));
  const edit = () => replace(history, editor(key, current, reload, showCurrent));
  if (current.isDeleted) {
    const text = `This key was deleted at revision ${integer(current.mod_revision)}.`;
    replace(detail, back(), heading, h("p", { class: "message" }, text), history);
    return showCurrent();
  }
  const isText = decode(current.value).source !== null;
  replace(
    detail,
    back(),
    heading,
    facts(current),
    h(
      "div",
      { class: "buttons" },
      h("button", { onclick: edit, disabled: !isText, title: isText ? null : "Only text can be edited here." }, "Edit"),
      h("button", { class: "danger", onclick: () => openAction(deletion(key, current, () => (changed(), reload()))) }, "Delete…"),
    ),
    history,
  );
  showCurrent();
}

const back = () => h("a", { class: "back", href: "#/keys" }, "‹ Keys");

const refusal = (error) =>
  error.code === Code.permissionDenied ? "You may not read this key: none of your roles has the permission." : error.message;

function facts({ version, create_revision, mod_revision, lease, value }) {
  const list = [
    ["Revision", integer(mod_revision)],
    ["Version", integer(version)],
    ["Created at", integer(create_revision)],
    ["Size", size(value.length)],
    ["Kind", decode(value).kind],
    number(lease) !== 0 && ["Lease", h("a", { href: `#/leases/${identifier(lease)}` }, identifier(lease))],
  ];
  return h(
    "dl",
    { class: "facts" },
    list.filter(Boolean).map(([name, content]) => h("div", {}, h("dt", {}, name), h("dd", {}, content))),
  );
}

/**
 * Reads revisions of a key, newest first, from before `before` (0: all), also of a key that was deleted. `end` says why there
 * are no older ones, or is null if there may be.
 */
async function readRevisions(key, before, signal) {
  const name = toBase64(key);
  const request = { key: name, before: String(before), limit: REVISIONS_PER_PAGE };
  const { revisions = [] } = await call("keys/revisions", request, { signal });
  const found = await Promise.all(revisions.map((revision) => readRevision(name, revision, signal)));
  const compacted = found.indexOf(null);
  if (compacted >= 0) return { found: found.slice(0, compacted), end: "Older revisions have been compacted." };
  if (revisions.length === REVISIONS_PER_PAGE) return { found, end: null };
  const first = found.at(-1);
  if (!first) return { found, end: "" };
  const isCreated = !first.isDeleted && number(first.version) === 1;
  return { found, end: isCreated ? `Created at revision ${integer(first.mod_revision)}.` : "Older revisions have been compacted." };
}

/** A revision with its value and who made it. `null` if it has just been compacted. */
async function readRevision(name, { revision, version, last_revision, change }, signal) {
  if (number(version) === 0) return { mod_revision: revision, isDeleted: true, value: new Uint8Array(), change };
  try {
    const { kvs = [] } = await call("kv/range", { key: name, revision: last_revision }, { signal });
    return kvs[0] ? { ...kvs[0], value: fromBase64(kvs[0].value), change } : null;
  } catch (error) {
    if (error.message.includes("compacted")) return null;
    throw error;
  }
}

/** The list of revisions, and beside it the chosen one: its value, or how it differs from another one. */
function historyOf(key, { found, end }, signal) {
  const revisions = [...found];
  const view = h("div", { class: "view" });
  const list = h("ol", { class: "revisions" });
  const other = h("select", { id: "other" });
  let chosen = 0;

  const draw = () => {
    const { value, mod_revision, isDeleted } = revisions[chosen];
    const compared = revisions.find((revision) => revision.mod_revision === other.value);
    replace(
      view,
      compared
        ? differenceView(compared, revisions[chosen])
        : textBlock(isDeleted ? "(deleted)" : decode(value).text || "(empty)", `Value at revision ${integer(mod_revision)}`),
    );
    for (const [index, item] of [...list.children].entries()) {
      item.querySelector("button")?.setAttribute("aria-pressed", String(index === chosen));
    }
  };
  const drawList = () => {
    const previous = other.value;
    replace(
      other,
      h("option", { value: "" }, "nothing"),
      revisions.map(({ mod_revision }) => h("option", { value: mod_revision }, `revision ${integer(mod_revision)}`)),
    );
    other.value = previous;
    const more = end === null && h("li", {}, h("button", { class: "plain", onclick: showOlder }, "Older…"));
    replace(
      list,
      revisions.map((revision, index) =>
        h(
          "li",
          {},
          revisionButton(revision, () => {
            chosen = index;
            draw();
          }),
        ),
      ),
      more,
      end && h("li", { class: "quiet" }, end),
    );
  };
  const showOlder = async (event) => {
    event.target.disabled = true;
    const older = await readRevisions(key, number(revisions.at(-1).mod_revision), signal).catch((error) => ({
      found: [],
      end: error.message,
    }));
    revisions.push(...older.found);
    end = older.end;
    drawList();
    draw();
  };
  other.addEventListener("change", draw);
  drawList();
  draw();
  return h(
    "div",
    { class: "history" },
    h("div", { class: "panel" }, h("h3", {}, "History"), list),
    h("div", { class: "panel value" }, h("div", { class: "compare" }, h("label", { for: "other" }, "Compare with"), other), view),
  );
}

const revisionButton = ({ mod_revision, version, value, isDeleted, change }, onclick) =>
  h(
    "button",
    { class: "revision", onclick },
    h("b", {}, integer(mod_revision)),
    h("span", { class: "quiet" }, isDeleted ? "deleted" : `version ${integer(version)} · ${size(value.length)}`),
    change && h("span", { class: "quiet" }, author(change)),
  );

/** Who made a change, as far as the audit file tells. */
const author = ({ time, user, client }) =>
  [user, client?.replace(/:\d+$/, ""), time && new Date(time).toLocaleString("en-GB")].filter(Boolean).join(" · ");

/** Lines of context around a change. */
const CONTEXT_LINES = 3;

function differenceView(from, to) {
  const [before, after] = number(from.mod_revision) < number(to.mod_revision) ? [from, to] : [to, from];
  return differenceBlock(
    before.value,
    after.value,
    `Changes from revision ${integer(before.mod_revision)} to ${integer(after.mod_revision)}`,
  );
}

function differenceBlock(before, after, label) {
  const note = (text) => h("p", { class: "quiet" }, text);
  if (equal(before, after)) return note("The values are the same.");
  const decoded = [before, after].map(decode);
  const [old, now] = decoded.map(({ text }) => text.slice(0, COMPARED_CHARACTERS_MAX));
  if (old === now) return note("The values differ beyond what is shown: in a part that is left out, or in their formatting.");
  const lines = differences(old, now);
  const isNear = lines.map((_, index) =>
    lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some(({ kind }) => kind !== "same"),
  );
  const tags = { same: "span", removed: "del", added: "ins" };
  const signs = { same: " ", removed: "−", added: "+" };
  // Of the lines between two changes, the first stands for all.
  const relevant = [...lines.keys()].filter((index) => index === 0 || isNear[index] || isNear[index - 1]);
  const shown = relevant.slice(0, DIFFERENCE_LINES_MAX).map((index) => {
    const { kind, text } = lines[index];
    if (isNear[index]) return h(tags[kind], { class: "line" }, verbatim(`${signs[kind]} ${text}\n`));
    return h("span", { class: "line quiet" }, verbatim("…\n"));
  });
  const isShortened = decoded.some(({ text, isPartial }) => isPartial || text.length > COMPARED_CHARACTERS_MAX);
  return [
    note(label),
    h("pre", { tabindex: 0, role: "region", "aria-label": label }, shown),
    relevant.length > shown.length && note(`The first ${integer(shown.length)} of ${integer(relevant.length)} lines.`),
    isShortened && note("The values may also differ in parts that are not shown."),
  ];
}

/**
 * A form for the value. It only overwrites the revision that it began with: if somebody else was faster, it shows what they
 * changed.
 */
function editor(key, opened, saved, cancel) {
  const problem = h("div", {});
  let current = opened;
  // A form field turns all ends of lines into line feeds.
  const source = decode(opened.value).source;
  const hasReturns = source.includes("\r\n");
  if (source.replaceAll("\r\n", "").includes("\r") || (hasReturns && /(^|[^\r])\n/.test(source))) {
    return h("p", { class: "message" }, "This value mixes different ends of lines, which would be lost here.");
  }
  const area = h("textarea", { id: "value", class: "key", spellcheck: "false", rows: 16, value: source });
  const typed = () => fromText(hasReturns ? area.value.replaceAll("\n", "\r\n") : area.value);
  const save = async (event) => {
    event.preventDefault();
    replace(problem);
    try {
      const { succeeded, newer } = await replaceValue(key, current.mod_revision, typed());
      if (succeeded) return saved();
      if (!newer) return replace(problem, alertBox("Not saved: somebody deleted this key in the meantime."));
      replace(
        problem,
        conflict(newer, typed()),
        h(
          "button",
          {
            type: "button",
            onclick: () => {
              current = newer;
              replace(
                problem,
                h("p", { class: "message", role: "status" }, `Save now replaces revision ${integer(newer.mod_revision)}.`),
              );
            },
          },
          "Keep my text anyway",
        ),
      );
    } catch (error) {
      replace(problem, alertBox(error.message));
    }
  };
  return h(
    "form",
    { class: "panel editor", onsubmit: save },
    h("label", { for: "value" }, "Value"),
    area,
    problem,
    h(
      "p",
      { class: "command" },
      h("span", { class: "quiet" }, "The same in a terminal"),
      h("code", {}, `kvorumctl put --ignore-lease ${operands(key)} < FILE`),
    ),
    h(
      "div",
      { class: "buttons" },
      h("button", { type: "button", onclick: cancel }, "Cancel"),
      h("button", { class: "primary" }, "Save"),
    ),
  );
}

const conflict = (newer, mine) => [
  alertBox(`Not saved: somebody changed this key in the meantime, at revision ${integer(newer.mod_revision)}.`),
  differenceBlock(newer.value, mine, "From their value to yours"),
];

const unchangedSince = (key, revision) => ({ key, target: "MOD", result: "EQUAL", mod_revision: String(revision) });

/** Replaces the value if the key is still at this revision. Otherwise returns the newer one. */
async function replaceValue(key, revision, value) {
  const name = toBase64(key);
  const { succeeded, responses } = await call("kv/txn", {
    compare: [unchangedSince(name, revision)],
    success: [{ request_put: { key: name, value: toBase64(value), ignore_lease: true } }],
    failure: [{ request_range: { key: name } }],
  });
  const [newer] = responses[0].response_range?.kvs ?? [];
  return { succeeded, newer: newer && { ...newer, value: fromBase64(newer.value) } };
}

function deletion(key, { mod_revision }, done) {
  return {
    title: "Delete key",
    text: `Deletes ${printable(key)}. Its value can be read until its revisions are compacted, with --rev=${mod_revision}.`,
    confirm: printable(key),
    command: () => `del ${operands(key)}`,
    async run() {
      const encoded = toBase64(key);
      const { succeeded } = await call("kv/txn", {
        compare: [unchangedSince(encoded, mod_revision)],
        success: [{ request_delete_range: { key: encoded } }],
      });
      if (!succeeded) throw new Error("Not deleted: somebody changed this key in the meantime. Open it again to see how.");
      done();
    },
  };
}
