// Formats and merges JSON. Numbers and strings keep their source text, because `JSON.parse` would round large numbers.

import { h } from "./dom.js";

const LETTERS_MAX = 500000;
const DEPTH_MAX = 100;
const TOKEN = /"(?:[^"\\]+|\\.)*"|[{}[\]]|[^\s{}[\],:"]+/g;

export const equal = (one, other) => JSON.stringify(one) === JSON.stringify(other);

export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** A tree of `{fields: [[name, tree]]}`, `{items: [tree]}` and source texts. Null unless `text` is an object or array of moderate size. */
export function parse(text) {
  if (typeof text !== "string" || text.length > LETTERS_MAX || !/^\s*[{[]/.test(text) || !isJson(text)) return null;
  const tokens = text.match(TOKEN).reverse();
  const read = (depth) => {
    const token = tokens.pop();
    if (token !== "{" && token !== "[") return token;
    if (depth > DEPTH_MAX) throw new RangeError("nested too deeply");
    const parts = [];
    while (tokens.at(-1) !== "}" && tokens.at(-1) !== "]")
      parts.push(token === "{" ? [tokens.pop(), read(depth + 1)] : read(depth + 1));
    tokens.pop();
    return token === "{" ? { fields: parts } : { items: parts };
  };
  try {
    return read(0);
  } catch {
    return null;
  }
}

/** The indented text of a tree. */
export function format(tree, indent = "") {
  if (typeof tree === "string") return tree;
  const inner = `${indent}  `;
  const lines =
    tree.items?.map((item) => format(item, inner)) ??
    tree.fields.map(([name, value]) => `${name}: ${format(value, inner)}`);
  const [open, close] = tree.items ? "[]" : "{}";
  const isShort = !lines.length || (tree.items?.every((item) => typeof item === "string") && lines.join().length <= 48);
  return isShort ? open + lines.join(", ") + close : `${open}\n${inner}${lines.join(`,\n${inner}`)}\n${indent}${close}`;
}

/** A `pre` element with the indented tree, in colours. */
export function highlighted(tree, props = {}) {
  const parts = format(tree).split(/("(?:[^"\\]+|\\.)*"|[^\s{}[\],:"]+)/);
  const kind = (part, at) =>
    parts[at + 1].startsWith(":") ? "json-name" : part.startsWith('"') ? "json-string" : "json-literal";
  const element = h("pre", { class: "json", ...props });
  parts.forEach((part, at) => {
    element.append(at % 2 ? h("span", { class: kind(part, at) }, part) : part);
  });
  return element;
}

/** Merge trees, oldest first: `{text, conflicts}`. It keeps all fields and all array items. Elsewhere the newest value wins, and `conflicts` has the path. */
export function merge(trees) {
  const conflicts = new Set();
  const two = (older, newer, path) => {
    if (older.fields && newer.fields) {
      const fields = new Map();
      for (const [source, value] of [...older.fields, ...newer.fields]) {
        const name = JSON.parse(source);
        fields.set(name, [source, fields.has(name) ? two(fields.get(name)[1], value, [...path, name]) : value]);
      }
      return { fields: [...fields.values()] };
    }
    if (older.items && newer.items) return { items: union(older.items, newer.items) };
    if (format(older) !== format(newer)) conflicts.add(path.join(".") || "the whole value");
    return newer;
  };
  return { text: format(trees.reduce((older, newer) => two(older, newer, []))), conflicts: [...conflicts] };
}

/** Each item appears as often as in the array that has it most often. */
function union(older, newer) {
  const unmatched = new Map();
  for (const item of older) unmatched.set(format(item), (unmatched.get(format(item)) ?? 0) + 1);
  return [
    ...older,
    ...newer.filter((item) => {
      const count = unmatched.get(format(item)) ?? 0;
      unmatched.set(format(item), count - 1);
      return count <= 0;
    }),
  ];
}
