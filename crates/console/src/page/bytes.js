// Keys and values are bytes. The JSON gateway writes them in base64.

const encoder = new TextEncoder();
const strictDecoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export const empty = new Uint8Array();

export function fromBase64(text = "") {
  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  for (let index = 0; index < binary.length; index++) bytes[index] = binary.charCodeAt(index);
  return bytes;
}

export function toBase64(bytes) {
  let binary = "";
  // The arguments of one call have a limit.
  for (let start = 0; start < bytes.length; start += 8192) {
    binary += String.fromCharCode(...bytes.subarray(start, start + 8192));
  }
  return btoa(binary);
}

export const fromText = (text) => encoder.encode(text);

/** The text, or null if the bytes are not valid UTF-8. */
export function toText(bytes) {
  try {
    return strictDecoder.decode(bytes);
  } catch {
    return null;
  }
}

export function concat(...parts) {
  const whole = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let start = 0;
  for (const part of parts) {
    whole.set(part, start);
    start += part.length;
  }
  return whole;
}

export function equal(a, b) {
  return a.length === b.length && a.every((byte, index) => byte === b[index]);
}

export const startsWith = (bytes, prefix) => bytes.length >= prefix.length && equal(bytes.subarray(0, prefix.length), prefix);

/** etcd's notation: as the end of a range, "to the last key"; as both ends, "all keys". */
export const everything = new Uint8Array([0]);

/** The end of the range of all keys with this prefix. */
export function prefixEnd(prefix) {
  for (let length = prefix.length; length > 0; length--) {
    if (prefix[length - 1] < 0xff) {
      const end = prefix.slice(0, length);
      end[length - 1]++;
      return end;
    }
  }
  return everything;
}

// Characters that are invisible, break lines, or change the order of what follows them; and the no-break space, which browsers
// copy as a space.
const deceptive = /[\u0000-\u001f\u007f-\u00a0\u00ad\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]/g;

const hex = (number, digits) => number.toString(16).padStart(digits, "0");

/** A key on one line: what cannot be seen is escaped, and bytes that are no text are written as in `\xff`. */
export function printable(bytes) {
  const ascii = (byte) => (byte > 0x1f && byte < 0x7f ? String.fromCharCode(byte) : `\\x${hex(byte, 2)}`);
  const text = printableText(toText(bytes) ?? Array.from(bytes, ascii).join(""));
  // Nor can spaces at its ends be seen.
  const start = text.length - text.trimStart().length;
  const end = start + text.trim().length;
  return text.replace(/\s/g, (space, index) => (index < start || index >= end ? escaped(space) : space));
}

function escaped(character) {
  const code = character.charCodeAt(0);
  return code < 0x80 ? `\\x${hex(code, 2)}` : `\\u{${hex(code, 4)}}`;
}

/** The same for a name or a sentence. */
export const printableText = (text) => text.replace(deceptive, escaped);

/** The keys of a request or permission, in base64, in words. */
export function describeRange(key, rangeEnd) {
  const [begin, end] = [fromBase64(key), fromBase64(rangeEnd)];
  if (end.length === 0) return printable(begin);
  if (equal(end, everything) && (begin.length === 0 || equal(begin, everything))) return "all keys";
  if (equal(end, prefixEnd(begin))) return `${printable(begin)}*`;
  return equal(end, everything) ? `from ${printable(begin)}` : `from ${printable(begin)} to before ${printable(end)}`;
}

/** A key as a part of the page's address, and back. */
export const toAddress = (bytes) =>
  Array.from(bytes, (byte) => {
    const character = String.fromCharCode(byte);
    return /[\w./:@-]/.test(character) ? character : `%${hex(byte, 2)}`;
  }).join("");

export function fromAddress(text) {
  const bytes = [];
  for (let index = 0; index < text.length; index++) {
    const isEscaped = /^%[0-9a-f]{2}/i.test(text.slice(index, index + 3));
    if (isEscaped) {
      bytes.push(parseInt(text.slice(index + 1, index + 3), 16));
      index += 2;
    } else {
      bytes.push(...fromText(text[index]));
    }
  }
  return new Uint8Array(bytes);
}
