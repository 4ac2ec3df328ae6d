// Numbers, times and names as people read them. The gateway writes 64-bit numbers as strings and leaves out zeros.

import { session } from "./api.js";
import { fromText, printableText, toText } from "./bytes.js";

export const number = (value) => Number(value ?? 0);

const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });

export const integer = (value) => whole.format(number(value));

export const keyCount = (count) => `${integer(count)} ${number(count) === 1 ? "key" : "keys"}`;

/** Three significant digits with a unit, as in `1.25 MB`. */
function scaled(value, step, units) {
  let unit = 0;
  while (value >= step && unit < units.length - 1) {
    value /= step;
    unit++;
  }
  const digits = unit === 0 || value >= 100 ? 0 : value >= 10 ? 1 : 2;
  return `${value.toFixed(digits)} ${units[unit]}`.trim();
}

export const size = (bytes) => scaled(number(bytes), 1000, ["B", "kB", "MB", "GB", "TB"]);

export const rate = (perSecond) =>
  perSecond < 10 && perSecond > 0 ? perSecond.toFixed(1) : scaled(perSecond, 1000, ["", "k", "M"]);

export function microseconds(value) {
  const amount = number(value);
  return amount < 1e6 ? scaled(amount, 1000, ["µs", "ms"]) : seconds(amount / 1e6);
}

export function seconds(value) {
  const amount = number(value);
  if (amount < 60) return `${Number(amount.toFixed(amount < 10 ? 1 : 0))} s`;
  const [unit, next, large, small] =
    amount < 3600 ? [60, 1, "min", "s"] : amount < 86400 ? [3600, 60, "h", "min"] : [86400, 3600, "d", "h"];
  const rest = Math.floor((amount % unit) / next);
  return `${Math.floor(amount / unit)} ${large}${rest ? ` ${rest} ${small}` : ""}`;
}

export const clock = (milliseconds) =>
  new Date(number(milliseconds)).toLocaleTimeString("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });

/** Identifiers of members, leases and clusters as `kvorumctl` prints them. */
export const identifier = (decimal) => BigInt.asUintN(64, BigInt(decimal ?? 0)).toString(16);

/** How a command begins that reaches the same cluster as this page. Flags would be refused where ETCDCTL_ variables are set. */
export function kvorumctl(more = {}) {
  const variables = Object.entries({ ENDPOINTS: session.tool.endpoints.join(","), ...session.tool.variables, ...more });
  return `${variables.map(([name, value]) => `KVORUMCTL_${name}=${quote(value)} `).join("")}kvorumctl`;
}

/** The last arguments of a command. After `--`, a name that begins with a dash is not taken for a flag. */
export function operands(...values) {
  const hasDash = values.some(([first]) => first === "-" || first === "-".charCodeAt(0));
  return (hasDash ? "-- " : "") + values.map(quote).join(" ");
}

/** An argument for a shell, from a text or bytes. No program gets arguments with a zero byte, so these are no valid command. */
export function quote(value) {
  const bytes = typeof value === "string" ? fromText(value) : value;
  if (bytes.includes(0)) return "(a zero byte cannot be typed)";
  const text = toText(bytes);
  // zsh expands a word that begins with "=", and browsers copy a no-break space as a space.
  if (text !== null && /^(?![=%])[\w@%+=:,./-]+$/.test(text)) return text;
  if (text !== null && text === printableText(text) && !/[^\S ]/.test(text)) return `'${text.replaceAll("'", "'\\''")}'`;
  const isPlain = (byte) => byte > 31 && byte < 127 && !"'\\".includes(String.fromCharCode(byte));
  const escaped = Array.from(bytes, (byte) =>
    isPlain(byte) ? String.fromCharCode(byte) : `\\x${byte.toString(16).padStart(2, "0")}`,
  );
  return `$'${escaped.join("")}'`;
}
