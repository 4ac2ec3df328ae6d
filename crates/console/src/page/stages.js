// The stages of a request, as the diagnostics name them. Each has the same colour wherever it appears.

import { h } from "./dom.js";
import { microseconds, number } from "./format.js";

/** From the log to the client, so that neighbours in a bar belong together. */
export const stages = {
  DISK: { name: "disk", text: "until the log was on the disk" },
  REPLICATION: { name: "replication", text: "until a majority of the members had it" },
  TURN: { name: "queue", text: "until it was added to the log" },
  APPLY: { name: "apply", text: "until it and the entries before it were applied" },
  CONFIRMATION: { name: "confirmation", text: "until the leader was confirmed for the read" },
  READER: { name: "database", text: "until the database was read" },
  LOGIN: { name: "login", text: "until the password or token was verified" },
  CLIENT: { name: "client", text: "until the client took the reply" },
  REPLY: { name: "reply", text: "making the reply, and everything else" },
};

/** The gateway leaves out the first value of an enumeration. */
export const stageOf = (time) => time.stage ?? "REPLY";

export const stageClass = (stage) => `stage-${stage.toLowerCase()}`;

/** The stages of one request as a bar, whose length compares with `longest`. */
export function stageBar(times = [], longest) {
  const sorted = Object.keys(stages)
    .map((stage) => [stage, number(times.find((time) => stageOf(time) === stage)?.microseconds)])
    .filter(([, time]) => time > 0);
  const text = sorted.map(([stage, time]) => `${stages[stage].name} ${microseconds(time)}`).join(", ");
  const bar = h("span", { class: "bar", role: "img", "aria-label": text, title: text });
  for (const [stage, time] of sorted) {
    const part = h("span", { class: stageClass(stage) });
    part.style.width = `${(100 * time) / longest}%`;
    bar.append(part);
  }
  return bar;
}
