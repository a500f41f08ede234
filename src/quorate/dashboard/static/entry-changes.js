// Describes how a key differs between two reads.

import { counted, duration, number } from "./dom.js";
import { contentOf, memberId, memberLabel, TYPES } from "./entry-types.js";
import { shown } from "./names.js";

const PREVIEW_LETTERS = 120;
const MEMBERS_MAX = 3;
const EXPIRY_TOLERANCE_MS = 5000; // An expiry is known only to within the duration of its read.

const equal = (one, other) => JSON.stringify(one) === JSON.stringify(other);
const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;

/** The start of a value, or of a stream entry's fields, in quotes. */
export function preview(value) {
  const text = [value].flat().map(shown).join(" ");
  return `“${text.slice(0, PREVIEW_LETTERS)}${text.length > PREVIEW_LETTERS ? " …" : ""}”`;
}

export const expiryText = ({ ttl_ms: ttlMs }) => (ttlMs === null ? "never" : `in ${duration(ttlMs / 1000)}`);

/** Why a key has no value. `last` is the latest read that has found it, if any. */
export function absenceText(last) {
  if (!last) return "This key holds no value.";
  const hasExpired = last.expiresAtMs !== null && last.expiresAtMs <= Date.now();
  return hasExpired ? "This key has expired." : "This key has been deleted, or has expired.";
}

/** Sentences about what `after` has that `before` had not. The members with the ids `first` come first. */
export function changesBetween(before, after, first = []) {
  const values = after.siblings.map((one) => preview(contentOf(one)));
  if (before.type !== after.type)
    return [sentence(`it is now a ${after.type}${values.length ? `: ${values.join(", ")}` : ""}`)];
  const differs = (part) => !equal(before.siblings.map(part), after.siblings.map(part));
  const [oldEnd, newEnd] = [before, after].map((one) => one.expiresAtMs ?? 0);
  return [
    differs(contentOf) &&
      (values.length > 1
        ? `it now has ${values.length} siblings: ${values.slice(0, MEMBERS_MAX).join(", ")}`
        : `the value is now ${values[0]}`),
    values.length === 1 &&
      differs((one) => one.content_type) &&
      `the content type is now ${preview(after.siblings[0].content_type)}`,
    ...memberChanges(before, after, first),
    after.type !== "string" &&
      before.count !== after.count &&
      `${TYPES[after.type].counts.toLowerCase()}: ${number(after.count)} instead of ${number(before.count)}`,
    Math.abs(oldEnd - newEnd) > EXPIRY_TOLERANCE_MS &&
      (newEnd ? `it now expires ${expiryText(after)}` : "it no longer expires"),
  ]
    .filter(Boolean)
    .map(sentence);
}

function memberChanges(before, after, first) {
  const [old, now] = [before, after].map(({ members }) => new Map(members.map((one) => [memberId(one), one])));
  const changed = [...new Set([...first, ...now.keys(), ...old.keys()])].filter(
    (id) => !equal(old.get(id)?.value, now.get(id)?.value),
  );
  const describe = (id) => {
    const label = memberLabel(after.type, now.get(id) ?? old.get(id));
    if (!now.has(id)) return `${label} is ${after.members.length < after.count ? "no longer on this page" : "gone"}`;
    return now.get(id).value === null ? `it now has ${label}` : `${label} is now ${preview(now.get(id).value)}`;
  };
  const further = changed.length - MEMBERS_MAX;
  return [...changed.slice(0, MEMBERS_MAX).map(describe), further > 0 && `see ${counted(further, "more row")}`];
}

/** Why the node has refused an edit of a key that exists, and what to do. `now` is shown already. */
export function refusalText(edit, seen, now, fieldIds) {
  if (edit.new && seen.type === now.type) {
    const advice = TYPES[now.type].value ? " To change it, edit its row." : "";
    return `Not done: ${memberLabel(now.type, edit)} exists already.${advice}`;
  }
  const isOnWholeKey = edit.action === "delete" || edit.action === "expire";
  return [
    "Not done: the key has changed since it was shown.",
    ...changesBetween(seen, now, fieldIds),
    "Check the current version, and try again.",
    ...(isOnWholeKey ? ["For a key that keeps changing, use the Commands view."] : []),
  ].join(" ");
}
