// Leases: keys that disappear unless their owner keeps them alive.

import { actionButton } from "./actions.js";
import { call } from "./api.js";
import { fromBase64 } from "./bytes.js";
import { h, panel, table } from "./dom.js";
import { identifier, integer, keyCount, number, operands, seconds } from "./format.js";
import { covers, rights } from "./rights.js";
import { refreshable, then } from "./screen.js";
import { keyLink } from "./tree.js";

export function showLeases(main, chosen, signal) {
  refreshable(
    main,
    "Leases",
    signal,
    (refresh) => (/^[0-9a-f]{1,16}$/.test(chosen) ? oneLease(chosen, signal, refresh) : allLeases(signal, refresh)),
    { version: Date.now, refusal: "Leases name keys. You may not read all of these keys." },
  );
}

async function allLeases(signal, refresh) {
  const { leases = [], count = 0 } = await call("keys/leases", {}, { signal, needsLeader: true });
  const shown = await Promise.all(leases.map(({ ID }) => call("lease/timetolive", { ID }, { signal, needsLeader: true })));
  const expires = ({ TTL }) => (number(TTL) < 0 ? "expired" : `in ${seconds(TTL)}`);
  return panel(
    `Leases: ${integer(count)}`,
    shown.length > 0 &&
      table(
        "Leases",
        [
          { title: "Lease", class: "key", cell: ({ ID }) => h("a", { href: `#/leases/${identifier(ID)}` }, identifier(ID)) },
          { title: "Expires", number: true, cell: expires },
          { title: "Time to live", number: true, cell: ({ grantedTTL }) => seconds(grantedTTL) },
        ],
        shown,
      ),
    number(count) > shown.length && h("p", { class: "quiet" }, `The first ${shown.length}. Keys name their lease, too.`),
    h("div", { class: "buttons" }, actionButton(grant(refresh))),
  );
}

async function oneLease(id, signal, refresh) {
  const ID = String(BigInt.asIntN(64, BigInt(`0x${id}`)));
  const lease = await call("lease/timetolive", { ID }, { signal, needsLeader: true });
  const back = h("p", {}, h("a", { href: "#/leases" }, "‹ Leases"));
  if (number(lease.TTL) < 0) return [back, h("p", { class: "message" }, `Lease ${id} does not exist or has expired.`)];
  const { keys = [], count = 0 } = await call("keys/of-lease", { lease: ID }, { signal, needsLeader: true });
  const { writable } = rights();
  return [
    back,
    panel(
      `Lease ${id}`,
      h(
        "p",
        {},
        `Expires in ${seconds(lease.TTL)}, unless it is kept alive for another ${seconds(lease.grantedTTL)}. That deletes ${keyCount(count)}:`,
      ),
      h(
        "ul",
        {},
        keys.map((key) => h("li", {}, keyLink(fromBase64(key)))),
      ),
      number(count) > keys.length && h("p", { class: "quiet" }, `and ${integer(number(count) - keys.length)} more`),
      keys.every((key) => covers(writable, { key })) &&
        h(
          "div",
          { class: "buttons" },
          actionButton(keepAlive(id, ID, refresh)),
          actionButton(revoke(id, ID, number(count), refresh)),
        ),
    ),
  ];
}

const grant = (refresh) => ({
  title: "Grant lease",
  text: "Keys can be attached to it. They are deleted when it expires.",
  fields: [{ name: "ttl", label: "Seconds", type: "number", value: "60" }],
  command: ({ ttl }) => `lease grant ${operands(ttl)}`,
  run: then(({ ttl }) => call("lease/grant", { TTL: ttl }), refresh),
});

const keepAlive = (id, ID, refresh) => ({
  title: "Keep alive once",
  text: "Its time to live begins again.",
  command: () => `lease keep-alive --once ${id}`,
  run: then(() => call("lease/keepalive", { ID }), refresh),
});

const revoke = (id, ID, keys, refresh) => ({
  title: "Revoke lease",
  text: `Ends the lease now and deletes ${keys === 1 ? "its key" : `its ${integer(keys)} keys`}.`,
  confirm: id,
  command: () => `lease revoke ${id}`,
  run: then(() => call("lease/revoke", { ID }), refresh),
});
