// One key: its value, its history with the differences between any two revisions, and changes to it.

import { openAction } from "./actions.js";
import { read } from "./api.js";
import { fromBase64, printable, toBase64 } from "./bytes.js";
import { h, replace, waiting } from "./dom.js";
import { deletion, editor, restoration } from "./editor.js";
import { follow } from "./follow.js";
import { identifier, integer, number, size } from "./format.js";
import { covers, rights } from "./rights.js";
import { backLink } from "./tree.js";
import { decode, differenceBlock, textBlock, valueBlock } from "./values.js";
import { throttled, watch } from "./watch.js";

const REVISIONS_PER_PAGE = 10;
const REFUSAL = "You may not read this key: none of your roles has the permission.";

/** Fills `detail`, and follows the key until `signal`. Calls `changed` when the key appears or disappears. */
export async function showKey(detail, key, signal, changed) {
  const heading = h("h2", { class: "key" }, h("bdi", {}, printable(key)));
  const [summary, notice] = [h("div", {}), h("div", { role: "status" })];
  // What somebody reads or edits is not replaced: a notice tells of the change.
  let [isInUse, isEditing] = [false, false];
  const use = () => (isInUse = true);
  const history = h("div", { onpointerdown: use, onfocusin: use, onwheel: use, onchange: use });
  let current;
  const exists = () => Boolean(current) && !current.isDeleted;

  const edit = () => {
    isEditing = editButton.disabled = true;
    showButton.remove();
    replace(history, editor(key, current, endEditing));
    history.querySelector("textarea").focus();
  };
  const endEditing = async () => {
    isEditing = false;
    await reload();
    editButton.focus();
  };
  // A draft outlasts the deletion of its key.
  const deleted = () => (isEditing ? view.refresh() : reload());
  const editButton = h("button", { onclick: edit }, "Edit");
  const deleteButton = h("button", { class: "danger", onclick: () => openAction(deletion(key, current, deleted)) }, "Delete…");
  const buttons = h("div", { class: "buttons" }, editButton, deleteButton);
  const draw = (revisions) => {
    const mayWrite = covers(rights().writable, { key: toBase64(key) });
    const existed = exists();
    const isFirst = !summary.hasChildNodes();
    [current] = revisions.found;
    isInUse = isEditing = false;
    const absence = current ? `This key was deleted at revision ${integer(current.mod_revision)}.` : "This key does not exist.";
    replace(summary, exists() ? facts(current) : h("p", { class: "message" }, absence));
    buttons.hidden = !exists() || !mayWrite;
    editButton.disabled = !exists() || decode(current.value).source === null;
    editButton.title = editButton.disabled ? "Only text can be edited here." : "";
    const newest = current;
    replace(notice);
    const restore = mayWrite && ((old) => openAction(restoration(key, newest, old, reload)));
    replace(history, current && historyOf(key, revisions, signal, restore));
    if (!isFirst && existed !== exists()) changed();
  };
  // Whether the next update reads the revisions even if the key is in use or unchanged.
  let mustReload = true;
  const reload = () => {
    mustReload = true;
    return view.refresh();
  };
  // A key that is put and deleted between two reads looks unchanged, so only its watch tells.
  let [watchedRevision, drawnWatchedRevision] = [0n, 0n];
  const hasUnseenEvent = () => watchedRevision > drawnWatchedRevision && watchedRevision > BigInt(current?.mod_revision ?? 0);
  const update = async () => {
    const watched = watchedRevision;
    if (mustReload) {
      mustReload = false;
      const revisions = await readRevisions(key, 0, signal).catch((error) => {
        mustReload = true;
        throw error;
      });
      if (!isEditing) drawnWatchedRevision = watched;
      return isEditing || draw(revisions);
    }
    const { kvs: [stored] = [] } = await read("kv/range", { key: toBase64(key), keys_only: true }, { signal });
    const isUnchanged = exists() ? stored?.mod_revision === current.mod_revision : !stored && !hasUnseenEvent();
    if (isUnchanged) return replace(notice);
    const revisions = !isInUse && !isEditing && (await readRevisions(key, 0, signal));
    if (revisions && !isInUse && !isEditing) {
      drawnWatchedRevision = watched;
      return draw(revisions);
    }
    const text = stored ? `This key has a newer revision, ${integer(stored.mod_revision)}. ` : "This key no longer exists. ";
    replace(notice, h("p", { class: "message warn" }, text, !isEditing && showButton));
  };
  const showButton = h("button", { class: "plain", onclick: reload }, "Show");
  const body = h("div", {}, summary, h("div", { class: "toolbar" }, buttons, notice), history);
  const view = follow(body, signal, update, { refusal: REFUSAL });

  // The previous key stays until there is something to show instead of it.
  const patience = setTimeout(() => signal.aborted || replace(detail, heading, waiting()), 100);
  await view.refresh();
  clearTimeout(patience);
  if (signal.aborted) return;
  replace(detail, backLink(), heading, view.notice, body);
  const refreshSoon = throttled(signal, view.refresh);
  const record = (events) => {
    watchedRevision = BigInt(events.at(-1)?.kv.mod_revision ?? watchedRevision);
    refreshSoon();
  };
  // The watch resumes by itself, and the reads tell of an outage, so its failure needs no message.
  watch({ key: toBase64(key) }, signal, { changed: record, failed: () => {} });
}

function facts({ version, create_revision, mod_revision, lease, value }) {
  const { kind, isCrLf } = decode(value);
  const list = [
    ["Revision", integer(mod_revision)],
    ["Version", integer(version)],
    ["Created at", integer(create_revision)],
    ["Size", size(value.length)],
    ["Kind", isCrLf ? `${kind}, CRLF` : kind],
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
  const { revisions = [] } = await read("keys/revisions", request, { signal });
  const found = await Promise.all(revisions.map((revision) => readRevision(name, revision, signal)));
  const compacted = found.indexOf(null);
  if (compacted >= 0) return { found: found.slice(0, compacted), end: "Older revisions have been compacted." };
  if (revisions.length === REVISIONS_PER_PAGE) return { found, end: null };
  const first = found.at(-1);
  if (!first) return { found, end: "" };
  const isCreated = !first.isDeleted && number(first.version) === 1;
  return {
    found,
    end: isCreated ? `Created at revision ${integer(first.mod_revision)}.` : "Older revisions have been compacted.",
  };
}

/** A revision with its value and who made it. `null` if it has just been compacted. */
async function readRevision(name, { revision, version, last_revision, change }, signal) {
  if (number(version) === 0) return { mod_revision: revision, isDeleted: true, value: new Uint8Array(), change };
  try {
    const { kvs = [] } = await read("kv/range", { key: name, revision: last_revision }, { signal });
    return kvs[0] ? { ...kvs[0], value: fromBase64(kvs[0].value), change } : null;
  } catch (error) {
    if (error.message.includes("compacted")) return null;
    throw error;
  }
}

/** The list of revisions, and beside it the chosen one: its value, or how it differs from another one. */
function historyOf(key, { found, end }, signal, restore) {
  const revisions = [...found];
  const view = h("div", { class: "view" });
  const list = h("ol", { class: "revisions" });
  const other = h("select", { id: "other" });
  let chosen = 0;
  const restoreButton = h("button", { onclick: () => restore(revisions[chosen]) }, "Restore…");

  const draw = () => {
    const { value, mod_revision, isDeleted } = revisions[chosen];
    const compared = revisions.find((revision) => revision.mod_revision === other.value);
    const label = `Value at revision ${integer(mod_revision)}`;
    restoreButton.hidden = !restore || chosen === 0 || Boolean(isDeleted);
    replace(
      view,
      compared
        ? differenceView(compared, revisions[chosen])
        : isDeleted
          ? textBlock("(deleted)", label)
          : valueBlock(value, label),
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
    if (event.target.ariaDisabled) return;
    event.target.ariaDisabled = "true";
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
    h(
      "div",
      { class: "panel value" },
      h("div", { class: "compare" }, h("label", { for: "other" }, "Compare with"), other, restoreButton),
      view,
    ),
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

function differenceView(from, to) {
  const [before, after] = number(from.mod_revision) < number(to.mod_revision) ? [from, to] : [to, from];
  return differenceBlock(
    before.value,
    after.value,
    `Changes from revision ${integer(before.mod_revision)} to ${integer(after.mod_revision)}`,
  );
}
