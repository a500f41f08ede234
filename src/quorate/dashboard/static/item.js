// The editor for one item of a table. It writes through DynamoDB's API, so indexes and streams get the change.
// An update requires the edited attributes to be as they were shown, and a deletion the whole item.

import { dynamodb } from "./api.js";
import { confirmed, PERMANENT } from "./confirm.js";
import { byId, say, show } from "./dom.js";
import { preview } from "./entry-changes.js";
import { onEnter } from "./fields.js";
import { attributeRow, plain } from "./item-attributes.js";
import { shown } from "./names.js";
import { failureText } from "./outcome.js";

const CHANGES_MAX = 5;

const readItem = async (TableName, Key) => (await dynamodb("GetItem", { TableName, Key, ConsistentRead: true })).Item;

/** Open the item with this key, or a form for a new one. `onEnded(text, isBad)` reports what has become of it. */
export async function editItem(TableName, key, isNew, onEnded) {
  // `seen` is the stored item that the form was filled from, if any. `made` counts the rows, for their ids.
  const own = { TableName, key, onEnded, rows: [], made: 0 };
  try {
    own.seen = isNew ? undefined : await readItem(TableName, key);
  } catch (error) {
    return onEnded(error.message, true);
  }
  if (!isNew && !own.seen) return onEnded("This item has been deleted, or has expired.", true);
  fill(own, own.seen ?? key);
  const title = Object.values(key).map((value) => plain(value));
  byId("item-title").textContent = isNew ? "New item" : shown(title.join(" / "));
  byId("item-form").onsubmit = (event) => {
    event.preventDefault();
    write(own, "Saved.", () => save(own));
  };
  byId("item-form").onkeydown = onEnter(() => byId("item-form").requestSubmit());
  byId("item-add").onclick = () => {
    const { element } = addRow(own, "", { S: "" }, true);
    byId("item-attributes").append(element);
    element.querySelector("input").focus();
  };
  byId("item-delete").onclick = async () =>
    (await confirmed({ question: "Delete this item?", subject: byId("item-title").textContent, notes: [PERMANENT] })) &&
    write(own, "Deleted.", () => dynamodb("DeleteItem", { TableName, Key: key, QuorateExpectedItem: own.seen }));
  byId("item-cancel").onclick = () => byId("item").close();
  say(byId("item-result"), "");
  byId("item").showModal();
  return byId("item").querySelector("textarea:not([readonly])")?.focus();
}

function addRow(own, name, value, isNew) {
  own.rows.push(attributeRow(own.made, name, value, Object.hasOwn(own.key, name), isNew));
  own.made += 1;
  return own.rows.at(-1);
}

/** Fill the form from `item`. Rows that the user has edited, added or removed stay that way. */
function fill(own, item) {
  const touched = own.rows.filter((row) => row.name === null || row.isEdited() || !row.element.isConnected);
  const visible = new Set(touched.filter((row) => row.element.isConnected));
  own.rows = [];
  for (const name of new Set([...Object.keys(own.key), ...Object.keys(item).sort()])) {
    const kept = touched.find((row) => row.name === name);
    if (kept) own.rows.push(kept);
    else visible.add(addRow(own, name, item[name], !own.seen));
  }
  own.rows.push(...touched.filter((row) => !own.rows.includes(row)));
  show(
    byId("item-attributes"),
    own.rows.filter((row) => visible.has(row)).map((row) => row.element),
  );
  byId("item-delete").hidden = !own.seen;
}

function save({ TableName, key, seen, rows }) {
  const entries = rows.filter((one) => one.element.isConnected).map((one) => one.read());
  const edited = Object.fromEntries(entries);
  if (Object.keys(edited).length < entries.length) throw new Error("two attributes have the same name");
  const [keyName] = Object.keys(key);
  return seen
    ? dynamodb("UpdateItem", { TableName, Key: key, ...changes(seen, edited, keyName) })
    : dynamodb("PutItem", { TableName, Item: edited, Expected: { [keyName]: { Exists: false } } });
}

/** Close the editor if `action` succeeds. After a failure, what the user has typed stays. */
async function write(own, done, action) {
  if (byId("item-save").disabled) return;
  byId("item-save").disabled = true;
  say(byId("item-result"), "");
  try {
    await action();
    byId("item").close();
    own.onEnded(done, false);
  } catch (error) {
    const hasChanged = error.document?.__type?.endsWith("ConditionalCheckFailedException");
    const text = hasChanged ? await catchUp(own) : failureText(error, "Open the item again.");
    say(byId("item-result"), text, true);
  }
  byId("item-save").disabled = false;
}

/** After a refusal, show the item as it is now. Resolves to a text that says what has changed, and what to do. */
async function catchUp(own) {
  const before = own.seen;
  if (!before) return "Not done: an item with this key exists already. Search for it to edit it.";
  try {
    own.seen = await readItem(own.TableName, own.key);
  } catch (error) {
    return `Not done: the item has changed since it was shown, and cannot be read now: ${error.message}.`;
  }
  if (!own.seen) {
    byId("item-delete").hidden = true;
    return "Not done: this item has been deleted, or has expired. Save to create it again.";
  }
  fill(own, own.seen);
  const [old, now] = [before, own.seen].map((item) => new Map(Object.entries(item)));
  const changed = [...new Set([...now.keys(), ...old.keys()])]
    .filter((name) => JSON.stringify(old.get(name)) !== JSON.stringify(now.get(name)))
    .map((name) => [name, `${shown(name)} is ${now.has(name) ? `now ${preview(plain(now.get(name)))}` : "gone"}`]);
  // The form shows the others, but the user's text hides these.
  const hidden = new Set(own.rows.filter((row) => row.isEdited() || !row.element.isConnected).map((row) => row.name));
  const listed = changed.filter(([name], at) => at < CHANGES_MAX || hidden.has(name)).map(([, text]) => text);
  return `Not done: the item has changed since it was shown${listed.length ? `: ${listed.join(", ")}` : ""}. Check the current version, and try again.`;
}

/** An update of only the edited attributes. It fails if another client has changed one of them, or deleted the item. */
function changes(before, after, keyName) {
  const [old, edited] = [before, after].map((item) => new Map(Object.entries(item)));
  const names = [...new Set([...old.keys(), ...edited.keys()])].filter((name) => old.get(name) !== edited.get(name));
  return {
    AttributeUpdates: Object.fromEntries(
      names.map((name) => [name, edited.has(name) ? { Value: edited.get(name) } : { Action: "DELETE" }]),
    ),
    Expected: Object.fromEntries(
      [keyName, ...names].map((name) => [name, old.has(name) ? { Value: old.get(name) } : { Exists: false }]),
    ),
  };
}
