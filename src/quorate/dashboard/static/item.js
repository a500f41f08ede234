// The editor for one item of a table. It writes through DynamoDB's API, so indexes and streams get the change.
// An update requires the edited attributes to be as they were shown, and a deletion the whole item.

import { dynamodb } from "./api.js";
import { confirmed, PERMANENT } from "./confirm.js";
import { conflictText, conflictView, refusedText, revealConflict } from "./conflict.js";
import { byId, h, say, show } from "./dom.js";
import { attributeChanges } from "./entry-changes.js";
import { onEnter, whileInert } from "./fields.js";
import { attributeRow, plain, sourceOf, typeNameOf } from "./item-attributes.js";
import { equal } from "./json.js";
import { shown } from "./names.js";
import { failureText, mayBeDone, REPEAT_ADVICE } from "./outcome.js";

/** `{TableName, key, isNew, onEnded, seen, rows, made, unknownAttempt}`. `seen` is the stored item that the form was
 * filled from, if any. `made` counts the rows, for their ids. */
let current = null;

const readItem = async (TableName, Key) => (await dynamodb("GetItem", { TableName, Key, ConsistentRead: true })).Item;
const attributeOf = (item, name) => (Object.hasOwn(item, name) ? item[name] : undefined);
const isRemoved = (row) => !row.element.isConnected;
const isTouched = (row) => (row.name === null ? !isRemoved(row) : row.isEdited() || isRemoved(row));

addEventListener("beforeunload", (event) => {
  if (current?.rows.some(isTouched)) event.preventDefault();
});

/** Open the item with this key, or a form for a new one. `onEnded(text, isBad)` reports what has become of it. */
export async function editItem(TableName, key, isNew, onEnded) {
  const own = { TableName, key, isNew, onEnded, rows: [], made: 0 };
  try {
    own.seen = isNew ? undefined : await readItem(TableName, key);
  } catch (error) {
    return onEnded(error.message, true);
  }
  if (!isNew && !own.seen) return onEnded("This item has been deleted, or has expired.", true);
  if (!current) open(own); // A late reply to an earlier click must not replace an open form.
}

function open(own) {
  current = own;
  fill(own);
  const title = Object.values(own.key).map((value) => plain(value));
  byId("item-title").textContent = own.isNew ? "New item" : shown(title.join(" / "));
  byId("item-form").onsubmit = (event) => {
    event.preventDefault();
    write(own, saving);
  };
  byId("item-form").onkeydown = onEnter(() => byId("item-form").requestSubmit());
  byId("item-add").onclick = () => {
    const { element } = addRow(own, "", { S: "" }, true);
    byId("item-attributes").append(element);
    element.querySelector("input").focus();
  };
  byId("item-delete").onclick = async () =>
    (await confirmed({ question: "Delete this item?", subject: byId("item-title").textContent, notes: [PERMANENT] })) &&
    write(own, deletion);
  byId("item-cancel").onclick = () => byId("item").close();
  byId("item").onclose = () => askToDiscard(own); // A page cannot always keep Escape from closing a dialog.
  say(byId("item-result"), "");
  byId("item").showModal();
  byId("item").querySelector("textarea:not([readonly])")?.focus();
}

async function askToDiscard(own) {
  if (own !== current) return;
  const question = { question: "Discard your changes?", subject: byId("item-title").textContent, action: "Discard" };
  const isKept = own.rows.some(isTouched) && !(await confirmed(question));
  if (own !== current) return;
  if (isKept) byId("item").showModal();
  else current = null;
}

function addRow(own, name, value, isNew) {
  own.rows.push(attributeRow(own.made, name, value, Object.hasOwn(own.key, name), isNew));
  own.made += 1;
  return own.rows.at(-1);
}

/** Fill the form from the item that was read last. Rows that the user has edited, added or removed stay that way. */
function fill(own) {
  const item = own.seen ?? own.key;
  const touched = own.rows.filter(isTouched);
  const removed = touched.filter(isRemoved);
  own.rows = [];
  for (const name of new Set([...Object.keys(own.key), ...Object.keys(item).sort()])) {
    const kept = touched.find((row) => row.name === name);
    if (kept) own.rows.push(kept);
    else addRow(own, name, item[name], !own.seen);
  }
  own.rows.push(...touched.filter((row) => !own.rows.includes(row) && !removed.includes(row)));
  show(
    byId("item-attributes"),
    own.rows.map((row) => [!removed.includes(row) && row.element, own.seen && conflictOf(own, row)]),
  );
  byId("item-delete").hidden = !own.seen;
}

/** The stored attribute, if it has changed since its row was made. */
function conflictOf(own, row) {
  const stored = attributeOf(own.seen, row.name);
  if (row.name === null || equal(stored, row.original)) return null;
  const discard = () => {
    own.rows = own.rows.filter((one) => one !== row);
    fill(own);
  };
  const label = `attribute ${shown(row.name)} (${typeNameOf(stored ?? row.original)})`;
  return h(
    "li",
    {},
    conflictView({ label, stored: stored && sourceOf(stored), original: sourceOf(row.original), discard }),
  );
}

/** A write is `{operation, request, Key, done, isShownBy}`. `isShownBy(item)` is true if a read has found its effect. */
const deletion = ({ key: Key, seen }) => ({
  operation: "DeleteItem",
  request: { Key, QuorateExpectedItem: seen },
  Key,
  done: "Deleted.",
  isShownBy: (item) => !item,
});

/** A write of only the edited attributes. It fails if another client has changed one of them, or deleted the item. */
function saving({ key, seen, rows }) {
  const entries = rows.filter((row) => !isRemoved(row)).map((row) => row.read());
  const edited = Object.fromEntries(entries);
  if (Object.keys(edited).length < entries.length) throw new Error("two attributes have the same name");
  const old = seen ?? {};
  const names = Object.keys({ ...old, ...edited }).filter(
    (name) => attributeOf(old, name) !== attributeOf(edited, name),
  );
  const mapped = (some, item, absent) =>
    Object.fromEntries(some.map((name) => [name, Object.hasOwn(item, name) ? { Value: item[name] } : absent]));
  const Key = Object.fromEntries(Object.keys(key).map((name) => [name, edited[name]]));
  const Expected = mapped([Object.keys(key)[0], ...(seen ? names : [])], old, { Exists: false });
  return {
    operation: seen ? "UpdateItem" : "PutItem",
    request: seen
      ? { Key, AttributeUpdates: mapped(names, edited, { Action: "DELETE" }), Expected }
      : { Item: edited, Expected },
    Key,
    done: "Saved.",
    isShownBy: (item) => item && names.every((name) => equal(attributeOf(item, name), attributeOf(edited, name))),
  };
}

/** Send the write that `describe(own)` returns, and close the editor if it succeeds. Otherwise the user's text stays. */
async function write(own, describe) {
  if (byId("item-form").inert) return;
  say(byId("item-result"), "");
  const { text, isBad } = await whileInert(byId("item-form"), () => attempt(own, describe));
  if (own === current && isBad) {
    say(byId("item-result"), text, true);
    revealConflict(byId("item").querySelector(".conflict"));
    return;
  }
  if (own === current) {
    current = null;
    byId("item").close();
  }
  own.onEnded(text, isBad);
}

async function attempt(own, describe) {
  let wanted;
  try {
    wanted = describe(own);
    await dynamodb(wanted.operation, { TableName: own.TableName, ...wanted.request });
    return { text: wanted.done, isBad: false };
  } catch (error) {
    error.isRepeat = Boolean(wanted) && equal(own.unknownAttempt, wanted.request);
    if (mayBeDone(error)) own.unknownAttempt = wanted.request;
    if (error.document?.__type?.endsWith("ConditionalCheckFailedException")) return catchUp(own, wanted, error);
    return { text: failureText(error, REPEAT_ADVICE), isBad: true };
  }
}

/** After a refusal, show the item as it is now, and say what has changed. */
async function catchUp(own, { Key, done, isShownBy }, refusal) {
  const refuse = (reason) => ({ text: refusedText(refusal, reason), isBad: true });
  const item = await readItem(own.TableName, Key).catch((error) => error);
  if (item instanceof Error)
    return refuse(`the item has changed since it was shown, and cannot be read now: ${item.message}.`);
  if (refusal.isRepeat && isShownBy(item)) return { text: done, isBad: false };
  if (own.isNew) return refuse("an item with this key exists already. Search for it to edit it.");
  if (own !== current) return refuse("the item has changed since it was shown.");
  const before = own.seen ?? own.key;
  own.seen = item;
  if (!item) {
    byId("item-delete").hidden = true;
    for (const conflict of byId("item").querySelectorAll("li:has(.conflict)")) conflict.remove();
    return refuse("this item has been deleted, or has expired. Save to create it again.");
  }
  fill(own);
  return { text: conflictText(refusal, "item", attributeChanges(before, item)), isBad: true };
}
