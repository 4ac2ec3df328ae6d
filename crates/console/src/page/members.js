// The members of the cluster, and maintenance.

import { actionButton } from "./actions.js";
import { NO_QUORUM, alarmsOf, call, isTool, session } from "./api.js";
import { h, panel, table } from "./dom.js";
import { identifier, integer, kvorumctl, number, operands, quote, size } from "./format.js";
import { readDiagnosis, stateOf } from "./health.js";
import { refreshable, then } from "./screen.js";

/** Practically no limit, as in kvorumctl: the time grows with the store. */
const DEFRAGMENT_SECONDS_MAX = 7 * 24 * 3600;

export function showMembers(main, _rest, signal) {
  refreshable(main, "Members", signal, async (refresh) => {
    const [{ members = [] }, status, diagnosis] = await Promise.all([
      call("cluster/member/list", {}, { signal }),
      call("maintenance/status", {}, { signal }),
      readDiagnosis(signal),
    ]);
    const isLeader = ({ ID }) => ID === status.leader;
    // The tool finds the leader; a member only hands over its own leadership.
    const canMoveLeader = isTool || status.leader === status.header.member_id;
    const role = (member) => (isLeader(member) ? "leader" : member.isLearner ? "learner" : "follower");
    const wasAsked = ({ ID }) => !!diagnosis || ID === status.header.member_id;
    const columns = [
      { title: "Name", cell: ({ name }) => h("b", {}, name || "(not started)") },
      { title: "ID", class: "key", cell: ({ ID }) => identifier(ID) },
      { title: "State", cell: (member) => stateOf(member.ID, role(member), wasAsked(member), diagnosis) },
      { title: "For members", class: "key", cell: ({ peerURLs = [] }) => peerURLs.join(" ") },
      { title: "For clients", class: "key", cell: ({ clientURLs = [] }) => clientURLs.join(" ") },
    ];
    if (session.isRoot) {
      columns.push({
        title: "Actions",
        cell: (member) =>
          h(
            "div",
            { class: "actions" },
            member.isLearner && actionButton(promote(member, refresh)),
            canMoveLeader && !member.isLearner && !isLeader(member) && actionButton(makeLeader(member, refresh)),
            actionButton(changeUrls(member, refresh)),
            actionButton(remove(member, members, refresh)),
          ),
      });
    }
    const own = members.find(({ ID }) => ID === status.header.member_id);
    return [
      !number(status.leader) && h("p", { class: "message bad" }, NO_QUORUM),
      alarmsOf(status).map((alarm) =>
        h(
          "p",
          { class: "message bad" },
          `Alarm ${alarm.alarm} of ${nameOf(members, alarm.memberID)}. `,
          session.isRoot && actionButton(disarm(alarm, alarmsOf(status).length === 1, refresh)),
        ),
      ),
      panel(
        "Members",
        table(
          "Members",
          columns,
          members.toSorted((a, b) => label(a).localeCompare(label(b))),
        ),
        session.isRoot && h("div", { class: "buttons" }, actionButton(add(refresh))),
      ),
      session.isRoot &&
        panel(
          "Maintenance",
          h(
            "p",
            {},
            `${isTool ? "The member that answers is" : "This page comes from"} ${own?.name}. Its database takes ${size(status.dbSize)}, of which ${size(status.dbSizeInUse)} are in use. The revision is ${integer(status.header.revision)}.`,
          ),
          h(
            "div",
            { class: "buttons" },
            actionButton(compact(status.header.revision, refresh)),
            actionButton(defragment(own ?? {}, refresh)),
          ),
        ),
    ];
  });
}

const nameOf = (members, id) => members.find(({ ID }) => ID === id)?.name || identifier(id);
const label = ({ name, ID }) => name || identifier(ID);

const add = (refresh) => ({
  title: "Add member",
  text: "Adds a learner: it gets all data, but has no vote until you promote it. Then start the member with --initial-cluster-state existing.",
  fields: [
    { name: "name", label: "Name" },
    { name: "url", label: "Its address for other members", type: "url" },
  ],
  command: ({ name, url }) => `member add --learner --peer-urls=${quote(url || "URL")} ${operands(name || "NAME")}`,
  run: then(({ url }) => call("cluster/member/add", { peerURLs: [url], isLearner: true }), refresh),
});

const promote = (member, refresh) => ({
  title: "Promote",
  text: `Gives ${label(member)} a vote. The cluster refuses as long as it lags behind.`,
  command: () => `member promote ${identifier(member.ID)}`,
  run: then(() => call("cluster/member/promote", { ID: member.ID }), refresh),
});

const makeLeader = (member, refresh) => ({
  title: "Make leader",
  text: `Hands the leadership to ${label(member)}. Writes wait for a moment.`,
  command: () => `move-leader ${identifier(member.ID)}`,
  run: then(() => call("maintenance/transfer-leadership", { targetID: member.ID }), refresh),
});

const changeUrls = (member, refresh) => ({
  title: "Change address",
  text: `Tells the cluster where ${label(member)} can be reached by the other members. Wrong addresses cut it off.`,
  fields: [{ name: "urls", label: "Addresses, separated by commas", value: (member.peerURLs ?? []).join(",") }],
  confirm: label(member),
  command: ({ urls }) => `member update ${identifier(member.ID)} --peer-urls=${quote(urls)}`,
  run: then(({ urls }) => call("cluster/member/update", { ID: member.ID, peerURLs: urls.split(",") }), refresh),
});

const majority = (members) => Math.floor(members / 2) + 1;

function remainingVoters(removed, members) {
  const voters = members.filter(({ ID, isLearner }) => !isLearner && ID !== removed.ID).length;
  if (voters === 0) return "No voting member would remain.";
  if (voters === 1) return "1 voting member remains, which must run.";
  return `${voters} voting members remain, of which ${majority(voters)} must run.`;
}

const remove = (member, members, refresh) => ({
  title: "Remove",
  text: `${label(member)} stops for good and cannot come back with its data. ${remainingVoters(member, members)}`,
  confirm: label(member),
  command: () => `member remove ${identifier(member.ID)}`,
  run: then(() => call("cluster/member/remove", { ID: member.ID }), refresh),
});

const disarm = ({ memberID, alarm }, isOnly, refresh) => ({
  title: "Disarm",
  text: "Do this after its cause is gone: while it is active, it protects the data.",
  confirm: alarm,
  // The command clears all alarms.
  command: () => (isOnly ? "alarm disarm" : null),
  run: then(() => call("maintenance/alarm", { action: "DEACTIVATE", memberID, alarm }), refresh),
});

const compact = (revision, refresh) => ({
  title: "Compact",
  text: "Forgets all older revisions of all keys. Their history can no longer be read, and watches that lag behind end.",
  fields: [{ name: "revision", label: "Keep everything from this revision on", type: "number", value: String(number(revision)) }],
  confirm: "compact",
  command: (values) => `compaction ${operands(values.revision)}`,
  run: then((values) => call("kv/compaction", { revision: values.revision }), refresh),
});

/** The URL for a command that goes to one member. It has TLS if this page has, to protect the password. */
function urlForCommand(urls) {
  const { endpoints, variables } = session.tool;
  const hasTls = (url) => /^(https|unixs):/i.test(url);
  const hasCertificates = ["CACERT", "CERT", "CERTS_DIR"].some((name) => name in variables);
  const needsTls = hasCertificates || [location.href, ...endpoints].some(hasTls);
  return urls.find((url) => hasTls(url) || !needsTls);
}

const defragment = ({ ID, name, clientURLs = [] }, refresh) => ({
  title: "Defragment",
  text: `Returns unused space of ${name} to the disk. ${session.hasDiagnostics ? "It continues to serve clients" : "etcd serves no clients meanwhile"}.`,
  script: () => (urlForCommand(clientURLs) ? `${kvorumctl({ ENDPOINTS: urlForCommand(clientURLs) })} defrag` : null),
  run: then(
    () => call("maintenance/defragment", {}, { seconds: DEFRAGMENT_SECONDS_MAX, headers: { "kvorum-member": ID } }),
    refresh,
  ),
});
