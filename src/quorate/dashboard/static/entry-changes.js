// Describes how a key or an item differs between two reads.

import { conflictText, refusedText } from "./conflict.js";
import { counted, duration, number } from "./dom.js";
import { contentOf, memberId, memberLabel, TYPES } from "./entry-types.js";
import { plain } from "./item-attributes.js";
import { equal } from "./json.js";
import { escaped, shown } from "./names.js";

const PREVIEW_LETTERS = 120;
const MEMBERS_MAX = 3;
const EXPIRY_TOLERANCE_MS = 5000; // An expiry is known only to within the duration of its read.
const UNSEEN_CHANGE = "A client has written the same content again, or changed a part that this page does not show.";

const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;

const textOf = (value) => [value].flat().map(shown).join(" ");

/** The start of a value, or of a stream entry's fields, in quotes. */
export function preview(value) {
  const text = textOf(value);
  return `“${text.slice(0, PREVIEW_LETTERS)}${text.length > PREVIEW_LETTERS ? " …" : ""}”`;
}

/** The start of a long value would hide a change further on. */
const changeTo = (value) => (textOf(value).length > PREVIEW_LETTERS ? "has changed" : `is now ${preview(value)}`);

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
  return [
    differs(contentOf) &&
      (values.length > 1
        ? `it now has ${values.length} siblings: ${values.slice(0, MEMBERS_MAX).join(", ")}`
        : `the value ${changeTo(contentOf(after.siblings[0]))}`),
    values.length === 1 &&
      differs((one) => one.content_type) &&
      `the content type is now ${preview(after.siblings[0].content_type)}`,
    ...memberChanges(before, after, first),
    after.type !== "string" &&
      before.count !== after.count &&
      `${TYPES[after.type].counts.toLowerCase()}: ${number(after.count)} instead of ${number(before.count)}`,
    ...groupChanges(before, after),
    expiryChange("it", before, after),
  ]
    .filter(Boolean)
    .map(sentence);
}

/** How the TTL of a key or of a hash field has changed, if at all. */
function expiryChange(subject, before, after) {
  if (Math.abs((before.expiresAtMs ?? 0) - (after.expiresAtMs ?? 0)) <= EXPIRY_TOLERANCE_MS) return null;
  return after.expiresAtMs ? `${subject} now expires ${expiryText(after)}` : `${subject} no longer expires`;
}

/** The first few results of `describe(old, now)` for two lists of rows. A row that one list lacks is undefined. */
function rowChanges(lists, idOf, describe, first = []) {
  const [old, now] = lists.map((rows) => new Map(rows.map((one) => [idOf(one), one])));
  const changes = [...new Set([...first, ...now.keys(), ...old.keys()])]
    .filter((id) => old.has(id) || now.has(id))
    .map((id) => describe(old.get(id), now.get(id)))
    .filter(Boolean);
  const further = changes.length - MEMBERS_MAX;
  return [...changes.slice(0, MEMBERS_MAX), further > 0 && `see ${counted(further, "more row")}`];
}

function memberChanges(before, after, first) {
  const describe = (old, now) => {
    const label = memberLabel(after.type, now ?? old);
    if (!now) return `${label} is ${after.members.length < after.count ? "no longer on this page" : "gone"}`;
    if (equal(old?.value, now.value)) return expiryChange(label, old, now);
    return now.value === null ? `it now has ${label}` : `${label} ${changeTo(now.value)}`;
  };
  return rowChanges([before.members, after.members], memberId, describe, first);
}

function groupChanges(before, after) {
  if (!before.groups || !after.groups) return [];
  const progress = (group) => [group["last-delivered-id"], group.pending, group.consumers];
  const describe = (old, now) => {
    const label = `the consumer group ${preview((now ?? old).name)}`;
    if (!old || !now) return now ? `it now has ${label}` : `${label} is gone`;
    if (equal(progress(old), progress(now))) return null;
    return `${label} is now at ${now["last-delivered-id"]}, with ${counted(now.consumers, "consumer")} and ${number(now.pending)} pending`;
  };
  return rowChanges([before.groups, after.groups], ({ name }) => escaped(name), describe);
}

/** Sentences about the attributes in which two reads of an item differ. */
export function attributeChanges(before, after) {
  const describe = (old, now) =>
    !equal(old, now) && `the attribute ${shown((now ?? old)[0])} ${now ? changeTo(plain(now[1])) : "is gone"}`;
  return rowChanges([before, after].map(Object.entries), ([name]) => name, describe)
    .filter(Boolean)
    .map(sentence);
}

/** Why the node has refused an edit of a key that exists, and what to do. `now` is shown already. */
export function refusalText(error, edit, seen, now, fieldIds) {
  if (edit.new && seen.type === now.type) {
    const advice = TYPES[now.type].value ? " To change it, edit its row." : "";
    return refusedText(error, `${memberLabel(now.type, edit)} exists already.${advice}`);
  }
  const isOnWholeKey = edit.context !== undefined;
  const changes = changesBetween(seen, now, fieldIds);
  const advice = isOnWholeKey ? " For a key that keeps changing, use the Commands view." : "";
  return conflictText(error, "key", changes.length ? changes : [UNSEEN_CHANGE]) + advice;
}
