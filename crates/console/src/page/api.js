// Calls the JSON gateway of the member that served this page, as the user who logged in. If `kvorumctl console` served it, the
// calls go there, and have the rights of the tool's user.

import { isTyping } from "./dom.js";

const gateway = new URL("../v3/", import.meta.url);

export const isTool = "tool" in document.documentElement.dataset;

const ELSEWHERE = "Open the console of another member, or run kvorumctl why.";

export const UNREACHABLE = isTool
  ? "kvorumctl console cannot be reached. Has it ended?"
  : `The member cannot be reached. ${ELSEWHERE}`;

const OLD_REVISION = "revision of auth store is old";
/** A JWT has three parts. */
const isSimple = (token) => token?.split(".").length === 2;

const EXPIRED_WHILE_TYPING = "Your login has expired. What you have typed is kept, and you can log in when you submit it.";

export const NO_QUORUM = "The cluster does not answer: it may have lost its quorum. The screen Now says why.";

/** etcd's errors for that. Their codes have other meanings too, such as a change of members that is unsafe. */
const QUORUM_ERRORS = /etcdserver: (no leader|leader changed|request timed out)|context deadline exceeded/;

export const inPlainWords = (message) => (QUORUM_ERRORS.test(message) ? NO_QUORUM : message);

/** gRPC's codes for errors that the console handles. */
export const Code = {
  canceled: 1,
  unknown: 2,
  invalidArgument: 3,
  deadlineExceeded: 4,
  permissionDenied: 7,
  exhausted: 8,
  internal: 13,
  unavailable: 14,
  unauthenticated: 16,
};

/** How long the page waits for the leader when it opens. A member takes a while to notice that its leader is gone. */
const LEADER_SECONDS_MAX = 4;

/** How often users and roles are read from etcd, where even asking whether they have changed writes to the log. */
const ETCD_AUTH_MILLISECONDS = 60_000;

export class CallError extends Error {
  constructor(message, code) {
    super(message);
    this.code = code;
  }
}

// The token is kept until the tab is closed. No cookie: another page cannot use the session by sending requests, and no
// other tab or later visitor finds it.
const storage = { user: "kvorum-user", token: "kvorum-token" };

// All tabs share the tool's session. Unlike a cookie, local storage belongs to one port. It is read only once: a tool that starts
// later on the same port may serve another cluster.
const TOOL_STORAGE = "kvorumctl-session";
let toolToken = isTool ? localStorage.getItem(TOOL_STORAGE) : null;

const ownEndpoint = `${location.protocol}//${location.hostname}:${location.port || (location.protocol === "https:" ? 443 : 80)}`;

export const session = {
  /** False if the cluster has no authentication: then every client may do everything. */
  required: false,
  /** Whether the user has the role root. */
  isRoot: false,
  roles: [],
  /** Those of all these roles, unless one is root. */
  permissions: [],
  /** True if no leader answered when the session began. Then `roles` and `permissions` are not known. */
  isProvisional: false,
  /** False for etcd. */
  hasDiagnostics: true,
  /** What `kvorumctl console` was started with. A member's page has that member as its endpoint. */
  tool: { user: "", endpoints: [ownEndpoint], variables: {} },
  get user() {
    return isTool ? this.tool.user : sessionStorage.getItem(storage.user);
  },
  get token() {
    return isTool ? toolToken : sessionStorage.getItem(storage.token);
  },
};

let lostSession = () => {};

/**
 * Sets what happens when the server no longer accepts the token. It gets the name of the user, `null` if there was none
 * because authentication has just been enabled, and nothing after a logout.
 */
export const onLostSession = (handler) => (lostSession = handler);

/**
 * Makes one call, such as `call("kv/range", { key })`, and returns the response.
 * @param {string} path
 * @param {object} request
 * @param {{signal?: AbortSignal, seconds?: number, needsLeader?: boolean, bytesMax?: number, headers?: object}} options cancel
 * the call; `needsLeader` does so at once if the member has no leader, `bytesMax` if the reply is longer
 */
export async function call(path, request = {}, options = {}) {
  const { signal, seconds = 10, needsLeader = false, bytesMax = Infinity } = options;
  const { token } = session;
  const headers = { "grpc-timeout": `${seconds}S`, ...options.headers };
  if (needsLeader) headers["grpc-metadata-hasleader"] = "true";
  // The server observes the timeout too. The browser's is for a server that does not answer.
  const signals = [AbortSignal.timeout((seconds + 2) * 1000), signal].filter(Boolean);
  let response;
  let text;
  try {
    response = await send(path, request, headers, AbortSignal.any(signals));
    text = await (bytesMax === Infinity ? response.text() : readAtMost(response, bytesMax));
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new CallError(error.name === "TimeoutError" ? `The member does not answer. ${ELSEWHERE}` : UNREACHABLE);
  }
  if (text === null) throw new CallError("The reply is too large.", Code.exhausted);
  const reply = parse(text);
  if (response.ok && reply) return reply;
  const error = new CallError(reply?.message ?? (text.trim() || `HTTP status ${response.status}`), reply?.code);
  error.message = inPlainWords(error.message);
  // A simple token outlasts a change of users or roles. Only a call that was under way is refused, before it has any effect.
  if (error.message.includes(OLD_REVISION) && !isTool && isSimple(token)) return call(path, request, options);
  if (path === "auth/authenticate" || !needsLogin(token, error)) throw error;

  // Only the calls of views have a signal. They come unasked, so they must not take the keyboard from somebody who types.
  if (signal && isTyping()) throw new CallError(EXPIRED_WHILE_TYPING, Code.unauthenticated);
  if (token === session.token) {
    const { user } = session;
    session.required = true;
    forget();
    lostSession(user);
  }
  throw new CallError("Your login had expired, so the request was refused. Try again.", Code.unauthenticated);
}

let staleRead = (_isStale) => {};

/** Sets what is told whether the keys that `read` has returned may be stale. */
export const onStaleRead = (handler) => (staleRead = handler);

/**
 * Like `call`, for a read of keys. A member without a leader gives its own copy, which an operator must be able to judge
 * before a recovery.
 */
export async function read(path, request, options) {
  try {
    const reply = await call(path, request, { ...options, needsLeader: true });
    staleRead(false);
    return reply;
  } catch (error) {
    // A leader that has just lost its quorum lets the read time out.
    if (error.code !== Code.unavailable && error.code !== Code.deadlineExceeded) throw error;
    const reply = await call(path, { ...request, serializable: true }, options);
    staleRead(true);
    return reply;
  }
}

export function send(path, request, headers, signal) {
  return fetch(new URL(path, gateway), {
    method: "POST",
    headers: {
      "content-type": "application/json",
      // A page of another origin cannot send this header, so the member knows its console behind any reverse proxy.
      "kvorum-console": "1",
      ...(session.token && { authorization: session.token }),
      ...headers,
    },
    body: JSON.stringify(request),
    cache: "no-store",
    signal,
  });
}

async function readAtMost(response, bytesMax) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  while (text.length <= bytesMax) {
    const { done, value } = await reader.read();
    if (done) return text;
    text += value;
  }
  await reader.cancel();
  return null;
}

/** Whether an error means that this token has expired, or that authentication has just been enabled. */
function needsLogin(token, { code, message }) {
  // The tool logs in again by itself.
  if (isTool) return false;
  if (!token) return !session.required && session.isRoot && message.includes("user name is empty");
  // A JWT is also outdated by any change of users or roles.
  return code === Code.unauthenticated || message.includes(OLD_REVISION);
}

function parse(text) {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

/** The alarms in a reply of `maintenance/status`. Asking `maintenance/alarm` needs a leader and writes an entry to the log. */
export const alarmsOf = ({ errors = [] }) =>
  errors.flatMap((error) => {
    const [, memberID, alarm] = /^(?:memberID:(\d+) )?alarm:(\w+)/.exec(error) ?? [];
    return alarm ? [{ memberID, alarm }] : [];
  });

const forget = () => Object.values(storage).forEach((name) => sessionStorage.removeItem(name));

/** Finds out what the server knows about this session. Returns whether somebody must log in first. */
export async function beginSession() {
  if (isTool) return beginInTool();
  try {
    const mustLogIn = await beginWithLeader();
    session.isProvisional = false;
    return mustLogIn;
  } catch (error) {
    if (error.code !== Code.unavailable && error.code !== Code.deadlineExceeded) throw error;
    session.isProvisional = true;
    return beginWithoutLeader();
  }
}

/** The secret in the link that the tool printed. */
export const linkSecret = () => isTool && /^#secret=([\w-]*)/.exec(location.hash)?.[1];

async function beginInTool() {
  const secret = linkSecret();
  let refusal;
  if (secret) {
    history.replaceState(null, "", "#/now");
    try {
      ({ token: toolToken } = await call("console/open", {}, { headers: { authorization: secret } }));
      localStorage.setItem(TOOL_STORAGE, toolToken);
    } catch (error) {
      // If this browser used the link before, it has the session.
      refusal = error;
    }
  }
  const described = await call("console/session", {}, { seconds: 30 }).catch((error) => {
    throw (error.code === Code.unauthenticated && refusal) || error;
  });
  const permissions = await readPermissions(described.roles);
  Object.assign(session, described, { permissions });
  return false;
}

async function beginWithLeader() {
  const options = { needsLeader: true, seconds: LEADER_SECONDS_MAX };
  const status = await call("auth/status", {}, options).catch((error) => {
    // An old token. The status itself is public.
    if (error.code === Code.unauthenticated) return { enabled: true };
    throw error;
  });
  session.required = Boolean(status.enabled);
  if (!session.required) {
    forget();
    session.isRoot = true;
    return false;
  }
  if (!session.user) return true;
  const { roles = [] } = await call("auth/user/get", { name: session.user }, options);
  const permissions = await readPermissions(roles);
  Object.assign(session, { roles, permissions, isRoot: roles.includes("root") });
  return false;
}

async function readPermissions(roles) {
  if (roles.includes("root")) return [];
  const replies = await Promise.all(roles.map((role) => call("auth/role/get", { role }, { needsLeader: true })));
  return replies.flatMap(({ perm = [] }) => perm);
}

/** A text that changes whenever users, roles or permissions do. Reading these themselves writes entries to the log. */
export async function readAuthVersion(signal) {
  if (!session.hasDiagnostics) return String(Math.floor(Date.now() / ETCD_AUTH_MILLISECONDS));
  const { enabled, authRevision } = await call("auth/status", {}, { signal, needsLeader: true, seconds: LEADER_SECONDS_MAX });
  return `${enabled} ${authRevision}`;
}

/** The diagnosis needs no leader, and only administrators get it: its refusal tells what the user may do. */
async function beginWithoutLeader() {
  try {
    await call("diagnostics/diagnose", { accept_recent: true });
    session.isRoot = true;
  } catch (error) {
    if (![Code.invalidArgument, Code.permissionDenied, Code.unauthenticated].includes(error.code)) throw error;
    session.isRoot = false;
  }
  session.roles = [];
  session.required = Boolean(session.user) || !session.isRoot;
  return session.required && !session.user;
}

export async function logIn(name, password) {
  const { token } = await call("auth/authenticate", { name, password }, { needsLeader: true });
  sessionStorage.setItem(storage.token, token);
  sessionStorage.setItem(storage.user, name);
}

/** Forgets the token at once, and fails unless the cluster has revoked it too. */
export async function logOut() {
  const headers = { authorization: session.token };
  forget();
  lostSession();
  await call("sessions/log-out", {}, { headers, needsLeader: true });
}
