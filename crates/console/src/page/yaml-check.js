// Finds the first mistake in a text that should be YAML. It builds no data, so it knows nothing of types.

/** Between tokens: white space, and comments. */
const GAP = /(?:[ \t\n]+|(?<![^ \t\n])#.*)*/y;
const DOCUMENT_MARK = /(?<![^\n])(?:---|\.\.\.)(?![^ \t\n])/y;
const DASH = /-(?![^ \t\n])/y;
const QUESTION = /\?(?![^ \t\n])/y;
const COLON = /[ \t]*:(?![^ \t\n])/y;
/** An anchor or a tag. */
const PROPERTY = /(?:&([\w-]+)|![^ \t\n,]*)[ \t]*/y;
const LINE_END = /(?=#|\n|$)/y;
const QUOTED = /"(?:[^"\\]|\\[^])*"|'(?:[^']|'')*'(?!')/y;
const VALID_ESCAPES = /^(?:[^\\]|\\(?:[0abtnvfre "/\\N_LP\t\n]|x[\da-fA-F]{2}|u[\da-fA-F]{4}|U[\da-fA-F]{8}))*$/;
const PLAIN_START = /(?=[^ \t\n,[\]{}#&*!|>'"%@`?:-]|[?:-][^ \t\n])/y;
/** The part of a text without quotes that is on one line. */
const PLAIN = /(?:[ \t]*(?:[^ \t\n:#]|:(?=[^ \t\n])|(?<![ \t\n])#))+/y;
const PLAIN_IN_BRACKETS = /(?:[ \t\n]*(?:[^ \t\n:#,[\]{}]|:(?=[^ \t\n,[\]{}])|(?<![ \t\n])#))+/y;

class Mistake extends Error {}

/**
 * Says where the first mistake is, or returns null.
 * @param {string} text with LF as the end of lines
 */
export function yamlMistake(text) {
  try {
    new Reader(text.replace(/^\ufeff/, "")).documents();
    return null;
  } catch (error) {
    return error instanceof Mistake ? error.message : "It is nested too deeply.";
  }
}

class Reader {
  position = 0;
  anchors = new Set();

  /** @param {string} text */
  constructor(text) {
    this.text = text;
  }

  /** @param {RegExp} pattern */
  peek(pattern) {
    pattern.lastIndex = this.position;
    return pattern.exec(this.text);
  }

  /** @param {RegExp} pattern */
  take(pattern) {
    const found = this.peek(pattern);
    this.position += found?.[0].length ?? 0;
    return found;
  }

  /**
   * @param {string} reason
   * @returns {never}
   */
  fail(reason, position = this.position) {
    throw new Mistake(`Line ${this.text.slice(0, position).split("\n").length}: ${reason}.`);
  }

  /** What precedes the position on its line. */
  beginning() {
    return this.position === 0 ? "" : this.text.slice(this.text.lastIndexOf("\n", this.position - 1) + 1, this.position);
  }

  /** Goes to the next token, and returns its column; -2 at the end of a document, which is outside of every block. */
  next() {
    this.take(GAP);
    if (this.position === this.text.length || this.peek(DOCUMENT_MARK)) return -2;
    if (/^ *\t\s*$/.test(this.beginning())) this.fail("indent with spaces, not with a tab");
    return this.beginning().length;
  }

  /**
   * Whether another entry follows in a block.
   * @param {number} column of the block
   */
  continues(column) {
    const found = this.next();
    if (found >= 0 && this.beginning().trim()) this.fail("something follows the end of the value");
    if (found > column) this.fail("the indentation fits none of the lines before");
    return found === column;
  }

  documents() {
    do {
      while (this.take(GAP) && this.take(/%.*/y));
      this.node(-1, this.beginning() !== "");
      this.continues(-1);
    } while (this.take(DOCUMENT_MARK));
  }

  /**
   * A value of any kind, or none.
   * @param {number} parent the column of the block that contains it
   * @param {boolean} hasName whether it follows a name and its colon
   */
  node(parent, hasName) {
    const column = this.next();
    const beginsLine = this.beginning().trim() === "";
    const isList = this.peek(DASH) !== null;
    if (column < 0 || (beginsLine && column <= parent && !(hasName && isList && column === parent))) return;
    const mayBeBlock = beginsLine || !hasName;
    const start = this.position;
    if (this.properties() && this.peek(LINE_END)) {
      this.node(parent, hasName);
    } else if (this.peek(/[|>]/y)) {
      this.blockText(parent);
    } else if (isList && mayBeBlock) {
      do {
        this.take(DASH);
        this.node(column, false);
      } while (this.continues(column) && this.peek(DASH));
    } else {
      const isPlain = this.peek(PLAIN_START) !== null;
      if (!this.peek(QUESTION)) this.item(PLAIN);
      if (this.position === start || this.peek(COLON)) {
        if (!mayBeBlock) this.fail("a value with a colon and a space needs quotes");
        this.position = start;
        this.mapping(column);
      } else if (isPlain) {
        this.furtherLines(parent);
      }
    }
  }

  /** @param {number} column */
  mapping(column) {
    const names = new Set();
    do {
      const start = this.position;
      if (this.take(QUESTION)) {
        this.node(column, false);
        if (this.continues(column) && this.take(COLON)) this.node(column, false);
        continue;
      }
      this.properties();
      this.item(PLAIN);
      const name = this.text.slice(start, this.position);
      if (name.includes("\n") || !this.take(COLON)) this.fail("a name needs a colon and a space after it", start);
      if (names.has(name) && name !== "<<") this.fail(`${name} appears twice`);
      names.add(name);
      this.node(column, true);
    } while (this.continues(column));
  }

  /** Returns whether there are any. */
  properties() {
    const start = this.position;
    for (let found; (found = this.take(PROPERTY));) this.anchors.add(found[1]);
    return this.position > start;
  }

  /**
   * A text, an alias, or something in brackets.
   * @param {RegExp} plain
   */
  item(plain) {
    const start = this.position;
    if (this.peek(/["']/y)) {
      const [text] = this.take(QUOTED) ?? this.fail("the quote is not closed");
      if (text[0] === '"' && !VALID_ESCAPES.test(text)) this.fail("a backslash between double quotes must be doubled", start);
    } else if (this.take(/\*/y)) {
      if (!this.anchors.has(this.take(/[\w-]*/y)?.[0])) this.fail("no anchor has the name after the asterisk");
    } else if (this.take(/[[{]/y)) {
      this.brackets(this.text[start] === "[" ? /]/y : /}/y, start);
    } else if (!this.peek(PLAIN_START) || !this.take(plain)) {
      this.fail("this character cannot begin a name or value here");
    }
  }

  /**
   * @param {RegExp} closing
   * @param {number} start
   */
  brackets(closing, start) {
    const part = () => {
      while (this.take(GAP) && this.properties());
      if (!this.peek(/[,\]}]|:\s|$/y)) this.item(PLAIN_IN_BRACKETS);
      this.take(GAP);
    };
    while (this.take(GAP) && !this.take(closing)) {
      if (this.peek(/,/y)) this.fail("there is a comma too many");
      this.take(QUESTION);
      part();
      if (this.take(/:/y)) part();
      if (!this.take(/,/y) && !this.peek(closing)) this.fail("the bracket is not closed, or a comma is missing", start);
    }
  }

  /**
   * The rest of a text without quotes.
   * @param {number} parent
   */
  furtherLines(parent) {
    while (this.peek(/[ \t]*\n[ \t\n]*[^ \t\n#]/y) && this.next() > parent) {
      this.take(PLAIN);
      if (this.peek(COLON)) this.fail("the line before lacks a colon, or this one is indented too far");
    }
  }

  /**
   * A text after `|` or `>`.
   * @param {number} parent
   */
  blockText(parent) {
    const [header] =
      this.take(/[|>](?:[+-][1-9]?|[1-9][+-]?)?[ \t]*(?:#.*)?(?=\n|$)/y) ?? this.fail("the text must begin on the next line");
    const stated = /^.[+-]?(\d)/.exec(header);
    const first = this.peek(/(?:\n *(?=\n))*\n( *)/y)?.[1].length ?? 0;
    const indent = stated ? Math.max(parent, 0) + Number(stated[1]) : Math.max(first, parent + 1, 1);
    const line = new RegExp(`\\n(?: {${indent}}[^\\n]*| *(?=\\n))`, "y");
    while (this.take(line));
  }
}
