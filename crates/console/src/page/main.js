// The frame around all screens: who is logged in, the navigation, and which screen the page's address names.

import { beginSession, isTool, linkSecret, logOut, onLostSession, onStaleRead, readAuthVersion, session } from "./api.js";
import { alertBox, h, isTyping, replace, waiting } from "./dom.js";
import { hasDraft, mayDiscard } from "./field.js";
import { updateViews } from "./follow.js";
import { showHealth } from "./health.js";
import { showKeys } from "./keys.js";
import { showLeases } from "./leases.js";
import { showLogin } from "./login.js";
import { showMembers } from "./members.js";
import { showNow } from "./now.js";
import { poll } from "./poll.js";
import { showUsers } from "./users.js";

/**
 * Each screen gets the element to fill, the rest of the address after its name, and a signal that ends its calls and timers
 * when somebody leaves it. It may return a function that gets the new rest if only that changes.
 */
const screens = {
  now: { title: "Now", show: showNow },
  keys: { title: "Keys", show: showKeys },
  leases: { title: "Leases", show: showLeases },
  users: { title: "Users", show: showUsers },
  members: { title: "Members", show: showMembers },
};

const navigation = h("nav", { "aria-label": "Screens" });
const health = h("div", { class: "health" });
const account = h("div", { class: "account" });
const STALE =
  "No quorum has confirmed these keys. They are this member's own copy, and may be stale: others may have newer writes.";
/** How often the views are updated. As long as an interval of the charts. */
const TICK_MILLISECONDS = 5000;
const stale = h("p", { class: "stale message warn", role: "status", hidden: true }, STALE);
const main = h("main", { id: "main", tabindex: -1 }, waiting());
let leaving = new AbortController();
let shown = { name: "", change: null };
/** While a user whose login expired logs in again: the screen and the dialogs with what was typed. */
let draft = null;
/** The version of users and roles at which the session was last read. */
let authVersion;

const ownRights = () =>
  JSON.stringify([session.required, session.isRoot || [session.roles, session.permissions, session.isProvisional]]);

/** `#/keys/some/key` is the screen `keys` with the rest `some/key`. */
function address() {
  const [, name, rest = ""] = /^#\/([a-z]+)\/?(.*)$/s.exec(location.hash) ?? [];
  return screens[name] ? { name, rest } : { name: "now", rest: "" };
}

function show() {
  const { name, rest } = address();
  if (name === shown.name && shown.change) return shown.change(rest);
  leaving.abort();
  leaving = new AbortController();
  stale.hidden = true;
  showFrame(name);
  // The screen "Now" begins with the health.
  if (name !== "now") showHealth(health, leaving.signal);
  shown = { name, change: screens[name].show(main, rest, leaving.signal), rights: ownRights() };
}

const isLoggedIn = () => shown.name !== "" && !draft;

/** Draws the screen again when the user's rights have changed, unless that would interrupt somebody who types. */
async function followRights() {
  const mayRedraw = () => isLoggedIn() && !isTyping();
  try {
    const version = isLoggedIn() && (await readAuthVersion(leaving.signal));
    if (mayRedraw() && (version !== authVersion || session.isProvisional)) {
      if (await beginSession()) return askToLogIn(null);
      authVersion = version;
    }
  } catch {
    // The views meet the same error, and report it.
  }

  if (!mayRedraw() || shown.rights === ownRights()) return;
  leave();
  show();
}

async function logOutAndSay() {
  const [kind, text] = await logOut().then(
    () => ["good", "You are logged out, and your token is revoked."],
    ({ message }) => ["warn", `This tab has forgotten your token, but a copy of it may still be valid. Reason: ${message}`],
  );
  main.querySelector(".login h1")?.after(h("p", { class: `message ${kind}`, role: "status" }, text));
}

function showFrame(name) {
  document.title = `${screens[name].title} · Kvorum`;
  replace(
    navigation,
    Object.entries(screens).map(([other, { title }]) =>
      h("a", { href: `#/${other}`, "aria-current": other === name && "page" }, title),
    ),
  );
  replace(
    account,
    session.required && h("span", { class: "quiet" }, session.user),
    isTool
      ? h("span", { class: "quiet endpoints" }, session.tool.endpoints.join(" "))
      : session.required && h("button", { class: "plain", onclick: () => mayDiscard(main) && logOutAndSay() }, "Log out"),
  );
}

async function begin() {
  try {
    if (await beginSession()) askToLogIn();
    else resume();
  } catch (error) {
    if (!draft) leave();
    replace(main, alertBox(error.message), h("button", { onclick: begin }, "Try again"));
  }
}

function leave() {
  leaving.abort();
  shown = { name: "", change: null };
  stale.hidden = true;
}

function resume() {
  const kept = draft;
  draft = null;
  if (!kept) return show();
  if (session.required && kept.user && session.user !== kept.user) return (leave(), show());
  history.replaceState(null, "", kept.address);
  showFrame(shown.name);
  replace(main, kept.content);
  for (const dialog of kept.dialogs) {
    dialog.removeAttribute("open");
    document.body.append(dialog);
    dialog.showModal();
  }
}

function askToLogIn(expiredUser) {
  const dialogs = [...document.querySelectorAll("dialog[open]")];
  if (expiredUser !== undefined && !draft && (dialogs.length > 0 || main.querySelector(".editor"))) {
    draft = { user: expiredUser, address: location.href, content: [...main.childNodes], dialogs };
  }
  for (const dialog of dialogs) dialog.remove();
  if (!draft) leave();
  document.title = "Log in · Kvorum";
  replace(navigation);
  replace(account);
  showLogin(main, begin, draft?.user);
}

onLostSession(askToLogIn);
onStaleRead((isStale) => (stale.hidden = !isStale));
addEventListener("beforeunload", (event) => {
  if ([document.body, ...(draft?.content ?? []), ...(draft?.dialogs ?? [])].some(hasDraft)) event.preventDefault();
});
addEventListener("hashchange", ({ oldURL }) => {
  if (linkSecret()) return location.reload();
  if (draft) return;
  if (!mayDiscard(main)) return history.replaceState(null, "", oldURL);
  if (!session.required || session.user) show();
});
replace(
  document.body,
  h("a", { class: "skip", href: "#main", onclick: (event) => (event.preventDefault(), main.focus()) }, "Skip to content"),
  h("header", {}, h("a", { class: "brand", href: "#/now" }, "Kvorum"), navigation, health, account),
  stale,
  main,
);
await begin();
const forever = new AbortController().signal;
poll(TICK_MILLISECONDS, forever, () => isLoggedIn() && updateViews());
poll(TICK_MILLISECONDS, forever, followRights);
