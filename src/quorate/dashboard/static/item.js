// The editor for one item of a table. It writes through DynamoDB's API, so indexes and streams get the change.

import { dynamodb } from "./api.js";
import { byId, confirmed, h, say, show } from "./dom.js";
import { field } from "./editors.js";
import { bytesOf, shown } from "./names.js";

const TYPES = {
  S: "string",
  N: "number",
  B: "binary, base64",
  BOOL: "boolean",
  NULL: "null",
  L: "list",
  M: "map",
  SS: "string set",
  NS: "number set",
  BS: "binary set",
};
const EXAMPLES = {
  BOOL: "true",
  NULL: "true",
  L: '[{"S": "a"}]',
  M: '{"a": {"N": "1"}}',
  SS: '["a"]',
  NS: '["1"]',
  BS: '["YQ=="]',
}; // These types are edited as JSON.
const CHANGED = "the item exists already, or has changed since it was opened. Open it again";

/** An attribute value as short text, without its type. */
export function plain(value, isNested = false) {
  const [[type, content]] = Object.entries(value);
  if (type === "M")
    return `{${Object.entries(content)
      .map(([name, one]) => `${name}: ${plain(one, true)}`)
      .join(", ")}}`;
  if (type === "L") return `[${content.map((one) => plain(one, true)).join(", ")}]`;
  if (Array.isArray(content)) return `<<${content.map((one) => plain({ [type[0]]: one }, true)).join(", ")}>>`;
  return type === "NULL" ? "null" : type === "S" && isNested ? JSON.stringify(content) : String(content);
}

/** Open the item with this key, or a form for a new one. `onEdited(key, item)` is called after a write. */
export async function editItem(TableName, key, isNew, onEdited) {
  let item = key;
  try {
    if (!isNew) item = (await dynamodb("GetItem", { TableName, Key: key })).Item;
    if (!item) return onEdited(key, null);
  } catch (error) {
    return say(byId("items-note"), error.message, true);
  }
  const names = [...new Set([...Object.keys(key), ...Object.keys(item).sort()])];
  const rows = names.map((name, at) => attributeRow(at, name, item[name], Object.hasOwn(key, name), isNew));
  const save = () =>
    write(async () => {
      const entries = rows.filter((one) => one.element.isConnected).map((one) => one.read());
      const edited = Object.fromEntries(entries);
      if (Object.keys(edited).length < entries.length) throw new Error("two attributes have the same name");
      const Key = Object.fromEntries(Object.keys(key).map((name) => [name, edited[name]]));
      if (!isNew)
        return onEdited(
          key,
          (
            await dynamodb("UpdateItem", {
              TableName,
              Key,
              ...changes(item, edited, names[0]),
              ReturnValues: "ALL_NEW",
            })
          ).Attributes,
        );
      await dynamodb("PutItem", { TableName, Item: edited, Expected: { [names[0]]: { Exists: false } } });
      return onEdited(Key, edited);
    });
  byId("item-title").textContent = isNew
    ? "New item"
    : shown(
        Object.values(key)
          .map((value) => plain(value))
          .join(" / "),
      );
  show(
    byId("item-attributes"),
    rows.map((one) => one.element),
  );
  byId("item-form").onsubmit = (event) => {
    event.preventDefault();
    save();
  };
  byId("item-add").onclick = () => {
    rows.push(attributeRow(rows.length, "", { S: "" }, false, true));
    byId("item-attributes").append(rows.at(-1).element);
    byId(`attribute-name-${rows.length - 1}`).focus();
  };
  byId("item-delete").hidden = isNew;
  byId("item-delete").onclick = async () =>
    (await confirmed("Delete this item?", byId("item-title").textContent)) &&
    write(async () => {
      await dynamodb("DeleteItem", { TableName, Key: key });
      onEdited(key, null);
    });
  byId("item-cancel").onclick = () => byId("item").close();
  say(byId("item-result"), "");
  byId("item").showModal();
  return byId("item").querySelector("textarea:not([readonly])")?.focus();
}

/** Close the editor if `action` succeeds. After a failure, what the user has typed stays. */
async function write(action) {
  byId("item-save").disabled = true;
  say(byId("item-result"), "");
  try {
    await action();
    byId("item").close();
  } catch (error) {
    const reason = error.document?.__type?.endsWith("ConditionalCheckFailedException") ? CHANGED : error.message;
    say(
      byId("item-result"),
      [0, 500].includes(error.status) ? `Outcome unknown: ${reason}. Open the item again.` : `Not done: ${reason}.`,
      true,
    );
  }
  byId("item-save").disabled = false;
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

/** `{element, read}`. `read()` gives the name and the value, which is the same object unless it was edited. */
function attributeRow(at, name, value, isKey, isNew) {
  const [[type, content]] = Object.entries(value);
  const hasName = !isNew || isKey;
  const nameField = h("input", {
    id: `attribute-name-${at}`,
    class: "mono",
    value: shown(name),
    readonly: hasName,
    required: true,
    "aria-label": "Name",
    placeholder: "name",
    spellcheck: "false",
    autocomplete: "off",
  });
  const typeField = h(
    "select",
    { id: `attribute-type-${at}`, disabled: isKey, "aria-label": `Type of ${shown(name)}` },
    Object.entries(TYPES).map(([kind, label]) => h("option", { value: kind, selected: kind === type }, label)),
  );
  const { area, read, binary } = field(type in EXAMPLES ? JSON.stringify(content) : content, {
    id: `attribute-value-${at}`,
    rows: 1,
    readonly: isKey && !isNew,
    "aria-label": `Value of ${shown(name)}`,
  });
  const initial = area.value;
  typeField.addEventListener("change", () => {
    area.placeholder = EXAMPLES[typeField.value] ?? "";
  });
  const remove = h(
    "button",
    {
      type: "button",
      class: "danger writes",
      id: `attribute-remove-${at}`,
      "aria-label": `Remove ${shown(name)}`,
      on: { click: () => element.remove() },
    },
    "Remove",
  );
  const element = h(
    "li",
    {},
    nameField,
    typeField,
    h("div", {}, area, binary && h("span", { class: "note" }, "base64")),
    isKey ? h("span", { class: "note" }, "key") : remove,
  );
  const edited = () => {
    const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytesOf(read()));
    try {
      return { [typeField.value]: typeField.value in EXAMPLES ? JSON.parse(text) : text };
    } catch {
      throw new Error(`the value of ${nameField.value} must be JSON, such as ${EXAMPLES[typeField.value]}`);
    }
  };
  return {
    element,
    read: () => [
      hasName ? name : nameField.value,
      area.value === initial && typeField.value === type ? value : edited(),
    ],
  };
}
