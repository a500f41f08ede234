// The editor for the members of a collection. `entry-view.js` describes the argument `editing`.

import { confirmed, PERMANENT } from "./confirm.js";
import { duration, h, table } from "./dom.js";
import { preview } from "./entry-changes.js";
import { memberId, memberLabel, TYPES } from "./entry-types.js";
import { field, form, KEYS_HINT, lineField, onEnter } from "./fields.js";
import { highlighted, parse } from "./json.js";
import { shown } from "./names.js";

const SHORT_LETTERS = 40; // Shorter JSON is readable as it is.

export function memberEditor(entry, editing, pager) {
  return h(
    "div",
    { class: "editor" },
    entry.type !== "hyperloglog" && membersTable(entry, editing),
    pager,
    addForm(entry.type, editing, true),
  );
}

/** For a member whose value is long JSON: a line that unfolds to the formatted value. */
function jsonDetails(value, props) {
  if (value.length < SHORT_LETTERS || !parse(value)) return null;
  const toggle = ({ target }) => target.children.length > 1 || target.append(highlighted(parse(value)));
  return h("details", { ...props, on: { toggle } }, h("summary", { class: "note" }, "Formatted JSON"));
}

function membersTable({ type, members }, editing) {
  const element = h("table", { id: "entry-members" });
  const columns = [TYPES[type].name, TYPES[type].value, ""].filter((column) => column !== undefined);
  table(
    element,
    columns,
    members.map((member, index) => memberRow(type, member, index, editing)),
    "Nothing found.",
  );
  return h("div", { id: "entry-rows", class: "scroll tall" }, element);
}

function memberRow(type, member, index, editing) {
  const { name, value } = member;
  const [id, label] = [memberId(member), memberLabel(type, member)];
  const change = (next) =>
    type === "list"
      ? { action: "element", index: Number(name), id: member.id, seen: value, value: next }
      : next === null
        ? { action: "remove", type, name, seen: value ?? "" }
        : { action: "set", type, name, seen: value, value: next };
  const question = { question: `Delete ${label}?`, subject: value === null ? "" : preview(value), notes: [PERMANENT] };
  const remove = async () => (await confirmed(question)) && editing.edit(change(null), [id]);
  const { cell, save } = Array.isArray(value)
    ? { cell: streamCell(value) }
    : value === null
      ? {}
      : valueCell(type, member, index, editing.drafts, (next) => editing.edit(change(next), [id]));
  return h(
    "tr",
    {},
    h(
      "th",
      {
        scope: "row",
        class: TYPES[type].appends ? "mono" : `mono text${cell && type !== "sorted-set" ? "" : " wide"}`,
      },
      shown(name) || "(empty)",
    ),
    cell,
    h(
      "td",
      {},
      h(
        "div",
        { class: "row writes" },
        save,
        h(
          "button",
          {
            type: "button",
            class: "danger",
            id: `member-remove-${index}`,
            "aria-label": `Delete ${label}`,
            on: { click: remove },
          },
          "Delete",
        ),
      ),
    ),
  );
}

const streamCell = (parts) =>
  h(
    "td",
    { class: "text wide mono" },
    parts.map((part, at) => (at % 2 ? `${shown(part)}  ` : h("span", { class: "note" }, `${shown(part)}: `))),
    parts.map((part) => jsonDetails(part)),
  );

/** `{cell, save}`: a member's editable value, and the button that appears once it is edited. */
function valueCell(type, member, index, drafts, onSave) {
  const [id, label] = [memberId(member), memberLabel(type, member)];
  const { area, read, binary, conflict } = drafts.bind({ id, label, initial: member.value }, (value) =>
    field(value, { id: `member-value-${index}`, rows: 1, "aria-label": `Value of ${label}` }),
  );
  const click = () => drafts.has(id) && onSave(read());
  const props = { type: "button", id: `member-save-${index}`, title: KEYS_HINT, "aria-label": `Save ${label}` };
  const save = h("button", { ...props, hidden: !drafts.has(id), on: { click } }, "Save");
  area.addEventListener("input", () => {
    save.hidden = !drafts.has(id);
  });
  area.addEventListener("keydown", onEnter(click));
  const cell = h(
    "td",
    { class: type === "sorted-set" ? null : "wide" },
    area,
    binary && h("span", { class: "note" }, "base64 "),
    member.ttl_ms && h("span", { class: "note" }, `expires in ${duration(member.ttl_ms / 1000)}`),
    conflict,
    jsonDetails(member.value, { id: `member-json-${index}` }),
  );
  return { cell, save };
}

/** The node refuses the edit unless the key `exists`, or does not: an expired key must not return without its TTL.
 * It also refuses a member that exists, whose value the user may not have seen. */
export function addForm(type, { drafts, edit }, exists) {
  const labels =
    type === "stream" ? { name: "field", value: "value" } : type === "list" ? { value: "element" } : TYPES[type];
  const [name, value] = ["name", "value"].map(
    (part) =>
      labels[part] &&
      drafts.bind({ id: `add-${part}`, label: `new ${labels[part]}` }, (text) =>
        lineField(text, { id: `add-${part}`, required: part === "name" }),
      ),
  );
  const add = () =>
    edit(
      TYPES[type].appends
        ? { action: "append", type, exists, values: [name, value].filter(Boolean).map((one) => one.read()) }
        : { action: "set", type, exists, new: true, name: name.read(), value: value?.read() },
      ["add-name", "add-value"],
    );
  return form(
    { class: "row writes" },
    add,
    name && h("label", { class: "grow" }, `New ${labels.name}`, name.area),
    value && h("label", { class: "grow" }, name ? `Its ${labels.value}` : `New ${labels.value}`, value.area),
    h("button", { id: "add" }, TYPES[type].appends ? "Append" : "Add"),
  );
}
