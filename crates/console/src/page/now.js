// What happens in the cluster at this moment: members, load, and what is wrong.

import { alarmsOf, call, session } from "./api.js";
import { describeRange, fromText, printable } from "./bytes.js";
import { chart } from "./chart.js";
import { h, panel, replace, table, waiting } from "./dom.js";
import { presentAndEnded, showFindings, withCode } from "./findings.js";
import { follow } from "./follow.js";
import { clock, identifier, integer, microseconds, number, rate, seconds, size } from "./format.js";
import { readDiagnosis, stateOf } from "./health.js";
import { showReach } from "./reach.js";
import { stageBar, stageClass, stageOf, stages } from "./stages.js";
import { remembering, vitalCharts } from "./vitals.js";

/** In a healthy cluster, the diagnosis and the slow requests change less often than the charts. */
const POLLS_PER_DIAGNOSIS = 3;
const USAGES_SHOWN = 6;

export function showNow(main, rest, signal) {
  const content = h("div", {}, waiting());
  const show = session.isRoot && session.hasDiagnostics ? showActivity : showOwnMember;
  const { notice, refresh } = follow(content, signal, show(content, rest === "hour" ? "HOUR" : "MINUTE", signal));
  replace(main, h("h1", { class: "unseen" }, "Now"), notice, content);
  refresh();
}

/** For administrators: everything. Returns the function that updates it. */
function showActivity(content, period, signal) {
  const [opening, findings, members, archive, reach, usage, slow, lagging] = Array.from({ length: 8 }, () => h("div", {}));
  // These outlast the updates, so that they stay open and keep the focus.
  const ended = h("details", { class: "ended", hidden: true }, h("summary", {}), h("div", {}));
  const scope = h("details", { class: "scope quiet", hidden: true }, h("summary", {}, "What was checked"), h("p", {}));
  const requests = chart("Requests per second", rate, [{ name: "requests", class: "requests" }]);
  const times = chart(
    "Time per request",
    microseconds,
    Object.entries(stages).map(([stage, { name, text }]) => ({ name, title: text, class: stageClass(stage) })),
  );
  const traffic = chart("Bytes per second", size, [
    { name: "received", class: "received" },
    { name: "sent", class: "sent" },
  ]);
  const span = period === "HOUR" ? 3_600_000 : 60_000;
  const vitals = vitalCharts(span);
  const withPast = remembering(span);
  const ask = (method, request = { accept_recent: true }) => call(`diagnostics/${method}`, request, { signal });
  const examine = () =>
    Promise.all([
      ask("examine"),
      ask("slow-requests"),
      ask("report", { of_leader: true }).catch(() => ({})),
    ]);
  let polls = 0;
  let lastDiagnosis;
  let findingsOfEach;
  return async () => {
    const isCritical = lastDiagnosis?.findings?.some(({ severity }) => severity === "CRITICAL");
    const [{ members: active = [] }, report, due] = await Promise.all([
      ask("activity", { period, accept_recent: true }),
      ask("report", { vitals: { period } }).catch(() => ({})),
      (polls++ % POLLS_PER_DIAGNOSIS === 0 || isCritical) && examine(),
    ]);
    const hasChanged = !lastDiagnosis || places(active) !== places(lastDiagnosis.members ?? active);
    const [diagnosis, requestsOfDay, ofLeader] = due || (hasChanged ? await examine() : []);
    if (diagnosis) {
      lastDiagnosis = diagnosis;
      const mayBeMerged = diagnosis.findings?.some(({ severity, member_id }) => severity && member_id);
      [findingsOfEach] = presentAndEnded((mayBeMerged && (await readDiagnosis(signal))) || diagnosis);
    }
    const all = withPlaces(active, lastDiagnosis.members);
    replace(members, panel("Members", memberTable(all, active[0]?.alarms ?? [], findingsOfEach)));
    vitals.update(report.vitals ?? [], all);
    const intervals = sumIntervals(withPast(active));
    requests.update(intervals.map(({ time, callsPerSecond }) => ({ time, values: [callsPerSecond] })));
    times.update(
      intervals.map(({ time, calls, stageTimes }) => ({
        time,
        values: Object.keys(stages).map((stage) => (stageTimes[stage] ?? 0) / Math.max(1, calls)),
      })),
    );
    traffic.update(intervals.map(({ time, received, sent }) => ({ time, values: [received, sent] })));
    replace(usage, usageTables(all));
    replace(lagging, laggingWatchers(all));
    if (diagnosis) {
      const [present, past] = presentAndEnded(diagnosis);
      updateFindings(findings, present, all);
      updateFindings(ended.lastChild, past, all);
      ended.hidden = past.length === 0;
      replace(ended.firstChild, endedTitle(past));
      showScope(scope, diagnosis);
      const { summary, is_sound } = ofLeader.reports?.[0].archive ?? {};
      replace(archive, summary && panel("Archive", h("p", { class: is_sound ? "state good" : "state bad" }, summary)));
      replace(reach, showReach(diagnosis.members ?? []));
      replace(slow, slowRequests(requestsOfDay.requests ?? [], all));
    }
    replace(opening, lastDiagnosis && clusterVerdict(lastDiagnosis, all));
    if (!requests.isConnected) {
      replace(
        content,
        opening,
        findings,
        ended,
        scope,
        members,
        archive,
        reach,
        periods(period),
        vitals,
        h("div", { class: "charts" }, requests, times, traffic),
        usage,
        slow,
        lagging,
      );
    }
  };
}

/** An equal list is kept, because a new one would end the selection of a command. */
function updateFindings(element, findings, members) {
  const list = showFindings(findings, (id) => nameOf(members, id));
  if (list.textContent !== element.textContent) replace(element, list);
}

function endedTitle(findings) {
  const causes = [...new Set(findings.map(({ cause }) => cause))];
  return `${findings.length === 1 ? "One problem has" : `${findings.length} problems have`} ended: ${causes.join(", ")}`;
}

/** The gateway leaves out numbers that are 0. */
const zeros = { revision: 0, db_size: 0, connections: 0, watchers: 0, uptime_seconds: 0 };

/** Who answers and follows whom, for comparisons. */
const places = (members) =>
  String(members.map(({ member_id, unavailable, leader }) => [member_id, !unavailable, leader]).sort());

/** The members' figures, with their states from the diagnosis. So all views agree with the findings. */
function withPlaces(active, views = active) {
  return views.map((view) => {
    const own = !view.unavailable && active.find((one) => one.member_id === view.member_id && !one.unavailable);
    return { ...(own && { ...zeros, ...own }), member_name: view.name, leader: 0, ...view };
  });
}

const periods = (current) =>
  h(
    "nav",
    { class: "periods", "aria-label": "Period" },
    h("a", { href: "#/now", "aria-current": current === "MINUTE" && "true" }, "Last minute"),
    h("a", { href: "#/now/hour", "aria-current": current === "HOUR" && "true" }, "Last hour"),
  );

const ROOT_ONLY = "Load, slow requests and the diagnosis name keys and users, so only users with the role `root` see them.";
const ETCD =
  "The member that answers runs etcd. Load, slow requests and the diagnosis need Kvorum; all other screens work. " +
  "Only this member was asked: `kvorumctl endpoint status --cluster` shows whether the others answer.";

/** For other users, and for etcd: what the members tell everybody who is logged in. */
function showOwnMember(content, _period, signal) {
  return async () => {
    const [{ members = [] }, status] = await Promise.all([
      call("cluster/member/list", {}, { signal }),
      call("maintenance/status", {}, { signal }),
    ]);
    const known = members.map((member) => {
      const shared = { member_id: member.ID, member_name: member.name, is_learner: member.isLearner, leader: status.leader };
      if (member.ID !== status.header.member_id) return shared;
      return {
        ...shared,
        version: status.version,
        revision: status.header.revision,
        applied_index: status.raftAppliedIndex,
        db_size: status.dbSize,
        db_size_in_use: status.dbSizeInUse,
        db_size_quota: status.dbSizeQuota,
      };
    });
    replace(
      content,
      memberVerdict(status, known),
      panel("Members", memberTable(known, alarmsOf(status))),
      h("p", { class: "message" }, withCode(session.hasDiagnostics ? `${ROOT_ONLY} ${session.user} does not have it.` : ETCD)),
    );
  };
}

function memberTable(members, alarms, findings) {
  const known = (value, format) => (value === undefined ? h("span", { class: "quiet" }, "–") : format(value));
  const rows = members.map((member) => ({ ...member, alarms: alarms.filter((alarm) => alarm.memberID === member.member_id) }));
  return table(
    "Members",
    [
      {
        title: "Name",
        cell: ({ member_name, member_id }) => h("b", { title: identifier(member_id) }, member_name || identifier(member_id)),
      },
      { title: "State", cell: (member) => state(member, findings) },
      { title: "Version", cell: ({ version }) => known(version, (text) => text) },
      { title: "Revision", number: true, cell: ({ revision }) => known(revision, integer) },
      { title: "Database", cell: (member) => known(member.db_size, () => quotaBar(member)) },
      { title: "Connections", number: true, cell: ({ connections }) => known(connections, integer) },
      { title: "Watches", number: true, cell: ({ watchers }) => known(watchers, integer) },
      { title: "Running for", number: true, cell: ({ uptime_seconds }) => known(uptime_seconds, seconds) },
    ],
    rows,
  );
}

function state({ unavailable, has_no_diagnostics, member_id, leader, is_learner, alarms, version, term }, findings) {
  if (has_no_diagnostics) return h("span", { class: "state" }, "answers");
  if (unavailable) return h("span", { class: "state bad", title: unavailable }, `no answer: ${unavailable}`);
  if (alarms.length) return h("span", { class: "state bad" }, alarms.map(({ alarm }) => `alarm ${alarm}`).join(", "));
  if (!number(leader)) return h("span", { class: "state bad" }, "no leader");
  const role = is_learner ? "learner" : member_id === leader ? "leader" : "follower";
  return stateOf(member_id, role, !!(version ?? term), { findings });
}

/** How much of its quota the database uses. etcd's quota also counts free space. */
function quotaBar({ db_size, db_size_in_use, db_size_quota }) {
  const quota = number(db_size_quota);
  if (quota <= 0) return size(db_size);
  const counted = session.hasDiagnostics ? db_size_in_use : db_size;
  const share = number(counted) / quota;
  const bar = h("meter", { min: 0, max: 1, high: 0.8, optimum: 0, value: share, "aria-label": "share of the quota" });
  return h(
    "span",
    { class: "quota", title: `${size(db_size_in_use)} in use, ${size(db_size)} with free space` },
    bar,
    ` ${size(counted)} of ${size(quota)}`,
  );
}

/**
 * Adds up what the members did at about the same time. Their intervals begin at different moments, and the newest one is not
 * complete; it only counts while there is no other.
 */
function sumIntervals(members) {
  const all = members.map(({ intervals = [] }) =>
    intervals.map((interval) => ({
      ...interval,
      ended: number(interval.ended_milliseconds),
      length: number(interval.milliseconds),
    })),
  );
  const longest = Math.max(1, ...all.flat().map(({ length }) => length));
  const slots = new Map();
  for (const interval of all.flatMap((own) => own.filter(({ length }) => length === longest || own.length === 1))) {
    const slot = Math.floor((interval.ended - interval.length) / longest);
    const sum = slots.get(slot) ?? { time: 0, members: 0, calls: 0, callsPerSecond: 0, received: 0, sent: 0, stageTimes: {} };
    const perSecond = (count) => (1000 * number(count)) / interval.length;
    sum.time = Math.max(sum.time, interval.ended);
    sum.members++;
    sum.calls += number(interval.calls);
    sum.callsPerSecond += perSecond(interval.calls);
    sum.received += perSecond(interval.received_bytes);
    sum.sent += perSecond(interval.sent_bytes);
    for (const time of interval.stages ?? []) {
      sum.stageTimes[stageOf(time)] = (sum.stageTimes[stageOf(time)] ?? 0) + number(time.microseconds);
    }
    slots.set(slot, sum);
  }
  const sums = [...slots.entries()].sort(([a], [b]) => a - b).map(([, sum]) => sum);
  // Some members have not completed it yet, so it would look like a decline.
  if (sums.length > 1 && sums.at(-1).members < sums.at(-2).members) sums.pop();
  return sums;
}

/** What used the cluster most, over all members. */
function usageTables(members) {
  const lists = { prefixes: "Prefixes", keys: "Keys", users: "Users", clients: "Clients", methods: "Methods" };
  const panels = Object.entries(lists).map(([list, title]) => {
    const rows = sumUsage(members.flatMap((member) => member[list] ?? []));
    const most = Math.max(...rows.map((row) => row.microseconds), 1);
    return (
      rows.length > 0 &&
      panel(
        title,
        table(
          `${title} by time`,
          [
            { title: "Name", class: "key", cell: ({ name }) => shareOf(usageName(list, name), name) },
            { title: "Calls", number: true, cell: ({ calls }) => integer(calls) },
            { title: "Time", number: true, cell: ({ microseconds: time }) => withShare(microseconds(time), time / most) },
          ],
          rows,
        ),
      )
    );
  });
  return panels.some(Boolean) && h("div", { class: "usage" }, panels);
}

const shareOf = (text, title) => h("bdi", { title }, text);

function withShare(text, share) {
  const bar = h("i", { class: "share" });
  bar.style.width = `${100 * share}%`;
  return [text, bar];
}

function usageName(list, name) {
  if (list === "methods") return name.split("/").at(-1);
  return (
    printable(fromText(name)) || { users: "not logged in", clients: "unknown", prefixes: "other keys", keys: "other keys" }[list]
  );
}

function sumUsage(usages) {
  const sums = new Map();
  for (const { name = "", calls, microseconds: time } of usages) {
    const sum = sums.get(name) ?? { name, calls: 0, microseconds: 0 };
    sum.calls += number(calls);
    sum.microseconds += number(time);
    sums.set(name, sum);
  }
  return [...sums.values()].sort((a, b) => b.microseconds - a.microseconds).slice(0, USAGES_SHOWN);
}

const nameOf = (members, id) => members.find((member) => member.member_id === id)?.member_name || identifier(id);

/** "Nothing is wrong" covers only what was checked. */
function showScope(scope, { findings = [], ended_findings = 0, summary = "", checked, not_checked }) {
  scope.hidden = findings.length > ended_findings || !checked;
  if (checked)
    replace(scope.lastChild, withCode(`${summary} Checked: ${checked.join("; ")}. Not checked: ${not_checked.join("; ")}.`));
}

/** The screen's first sentence. */
const verdict = (kind, judgement, facts) => h("p", { class: `verdict message ${kind}` }, h("b", {}, judgement), `: ${facts}.`);

const leadership = (members, leader) => (number(leader) ? `${nameOf(members, leader)} leads` : "there is no leader");

function clusterVerdict(diagnosis, members) {
  const [findings, ended] = presentAndEnded(diagnosis);
  const answering = members.filter(({ unavailable, has_no_diagnostics }) => !unavailable || has_no_diagnostics);
  // A member that is cut off may still name the leader of an earlier term.
  const following = answering.filter(({ leader }) => number(leader)).sort((a, b) => number(b.term) - number(a.term));
  const leader = findings.some(({ cause }) => cause === "no-leader") ? 0 : following[0]?.leader;
  const count = members.length === 1 ? "the only member answers" : `${answering.length} of ${members.length} members answer`;
  const facts = `${count}, and ${leadership(members, leader)}`;
  const problems = findings.filter(({ severity = "NOTICE" }) => severity !== "NOTICE");
  // The diagnosis waits some seconds before it names a cause.
  const isWhole = answering.length === members.length && number(leader) > 0;
  if (problems.length === 0 && isWhole && ended.some(({ severity }) => severity))
    return verdict("warn", "A problem has ended, and may return", facts);
  if (problems.length === 0)
    return isWhole ? verdict("good", "Nothing is wrong", facts) : verdict("warn", "Something may be wrong", facts);
  const isCritical = problems.some(({ severity }) => severity === "CRITICAL");
  const judgement = `${problems.length === 1 ? "One problem needs" : `${problems.length} problems need`} attention`;
  return isCritical ? verdict("bad", `${judgement} now`, facts) : verdict("warn", judgement, facts);
}

function memberVerdict(status, members) {
  const name = nameOf(members, status.header.member_id);
  const facts = leadership(members, status.leader);
  if (alarmsOf(status).length > 0) return verdict("bad", `${name} reports an alarm`, facts);
  return verdict(number(status.leader) ? "good" : "bad", `${name} answers`, facts);
}

function slowRequests(requests, members) {
  if (requests.length === 0) return null;
  const longest = Math.max(...requests.map((request) => number(request.microseconds)));
  return panel(
    "Slowest requests of the last day",
    table(
      "Slowest requests",
      [
        { title: "Time", number: true, cell: (request) => microseconds(request.microseconds) },
        { title: "Stages", class: "stages", cell: (request) => stageBar(request.stages, longest) },
        {
          title: "Request",
          class: "key",
          cell: ({ method = "", content = "" }) => h("bdi", {}, h("b", {}, method.split("/").at(-1)), ` ${content}`),
        },
        {
          title: "Why",
          class: "text",
          cell: ({ reason = "", error }) => [reason, error && h("div", { class: "state bad" }, error)],
        },
        { title: "Client", cell: ({ user, client }) => [user, client].filter(Boolean).join(" · ") },
        { title: "Member", cell: ({ member_id }) => nameOf(members, member_id) },
        { title: "At", number: true, cell: (request) => clock(request.ended_milliseconds) },
      ],
      requests,
    ),
  );
}

function laggingWatchers(members) {
  const watchers = members.flatMap((member) => (member.lagging_watchers ?? []).map((watcher) => ({ ...watcher, member })));
  if (watchers.length === 0) return null;
  return panel(
    "Watches that lag behind",
    table(
      "Watches that lag behind",
      [
        { title: "Revisions", number: true, cell: ({ behind }) => integer(behind) },
        { title: "Keys", class: "key", cell: ({ key, range_end }) => h("bdi", {}, describeRange(key, range_end)) },
        { title: "Client", cell: ({ user, client }) => [user, client].filter(Boolean).join(" · ") },
        { title: "Member", cell: ({ member }) => member.member_name },
      ],
      watchers,
    ),
  );
}
