// Reads the objects that Kubernetes stores, which are protobuf messages. The format has numbers instead of names, and does not
// say whether some bytes are a text or another message; `kubernetes.js` knows the common ones.

import { toText } from "./bytes.js";
import { messages } from "./kubernetes.js";

const NESTING_MAX = 40;

/** Kubernetes writes this before each object: a message with the type and the object itself. */
export const kubernetesMagic = new Uint8Array([0x6b, 0x38, 0x73, 0]);

/** The object as a map with its `apiVersion` and `kind`, or null if the bytes are something else. */
export function kubernetesObject(bytes) {
  try {
    const find = (list, number) => list.find((field) => field.number === number).value;
    const envelope = fields(bytes.subarray(kubernetesMagic.length));
    const type = fields(find(envelope, 1));
    const [apiVersion, kind] = [1, 2].map((number) => toText(find(type, number)));
    const object = named(fields(find(envelope, 2)), messages.has(kind) ? kind : "Unknown", 0);
    return new Map([["apiVersion", apiVersion], ["kind", kind], ...object]);
  } catch {
    return null;
  }
}

/** Splits a message into its fields. Throws an error if it is none. */
function fields(bytes) {
  const found = [];
  let position = 0;
  const varint = () => {
    let result = 0n;
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = bytes[position++];
      if (byte === undefined) break;
      result |= BigInt(byte & 127) << shift;
      if (byte < 128) return result;
    }
    throw new Error("invalid number");
  };
  const take = (length) => {
    if (length > bytes.length - position) throw new Error("too short");
    position += length;
    return bytes.subarray(position - length, position);
  };
  while (position < bytes.length) {
    const tag = Number(varint());
    const [number, wire] = [Math.floor(tag / 8), tag % 8];
    if (number === 0) throw new Error("invalid field");
    if (wire === 0) found.push({ number, value: BigInt.asIntN(64, varint()) });
    else if (wire === 2) found.push({ number, value: take(Number(varint())) });
    else if (wire === 1 || wire === 5) found.push({ number, value: take(wire === 1 ? 8 : 4) });
    else throw new Error("unknown type");
  }
  return found;
}

/** Turns the fields of a message into a map from names to values; repeated ones become lists. */
function named(list, message, depth) {
  const result = new Map();
  for (const { number, value } of list) {
    const { name, type, isList } = messages.get(message)?.get(number) ?? { name: `field ${number}` };
    const decoded = types[type]?.(value) ?? (value instanceof Uint8Array ? content(value, type, depth + 1) : value);
    const known = result.get(name);
    // Kubernetes also stores the texts and times that nobody has set.
    if (!isList && value.length === 0 && (decoded === "" || type === "Time")) continue;
    if (name === "" && decoded instanceof Map) decoded.forEach((inner, key) => result.set(key, inner));
    else if (known instanceof Map && type in maps) decoded.forEach((inner, key) => known.set(key, inner));
    else if (Array.isArray(known)) known.push(decoded);
    else if (known !== undefined) result.set(name, [known, decoded]);
    else result.set(name, isList ? [decoded] : decoded);
  }
  return result;
}

/** The first field with this number, or nothing. */
const part = (bytes, number) => fields(bytes).find((field) => field.number === number)?.value ?? new Uint8Array();

const entry = (value) => (bytes) => new Map([[toText(part(bytes, 1)), value(part(bytes, 2))]]);

/** Types that repeat as pairs of a key and a value. */
const maps = { map: entry((bytes) => toText(bytes) ?? bytes), quantities: entry((bytes) => toText(part(bytes, 1))) };

/** Types that are shown in a form of their own. */
const types = {
  ...maps,
  boolean: (value) => value !== 0n,
  Size: (bytes) => `(${bytes.length} bytes)`,
  Time(bytes) {
    const date = new Date(Number(part(bytes, 1)) * 1000);
    return Number.isNaN(date.getTime()) ? "(invalid)" : date.toISOString().replace(".000", "");
  },
  /** A quantity is a text in field 1. A value that may be a number or a text has its kind there, as a number. */
  Scalar(bytes) {
    const first = part(bytes, 1);
    if (first instanceof Uint8Array && first.length > 0) return toText(first);
    return first === 1n ? toText(part(bytes, 3)) : part(bytes, 2);
  },
};

/** Text, a message or other bytes. A message often begins with the character of a line feed. */
function content(bytes, message, depth) {
  const text = toText(bytes);
  const isText = text !== null && !/[\u0000-\u0008\u000b-\u001f\u007f]/.test(text);
  if (isText && !message && !text.startsWith("\n")) return text;
  if (depth < NESTING_MAX && (bytes.length > 0 || message)) {
    try {
      return named(fields(bytes), message, depth);
    } catch {
      // No message.
    }
  }
  return isText ? text : bytes;
}
