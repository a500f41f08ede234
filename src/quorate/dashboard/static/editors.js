// An editor for each type. Each calls `edit(change)` with an edit of POST /v1/buckets/{bucket}/entry.
// A value that a text field would alter is edited as base64.

import { byId, confirmed, h, say, show, size, table } from "./dom.js";
import { highlighted, isJson, merge, parse } from "./json.js";
import { bytesOf, shown } from "./names.js";

const SHORT_LETTERS = 40; // Shorter JSON is readable as it is.
const JSON_TYPE = /^application\/(.+\+)?json\b/;

export const TYPES = {
  hash: { counts: "Fields", name: "field", value: "value", searchable: true },
  set: { counts: "Members", name: "member", searchable: true },
  "sorted-set": {
    counts: "Members",
    name: "member",
    value: "score",
    searchable: true,
    orders: ["Lowest first", "Highest first"],
  },
  list: {
    counts: "Elements",
    name: "index",
    value: "element",
    appends: true,
    searchable: true,
    orders: ["Head first", "Tail first"],
  },
  stream: {
    counts: "Entries",
    name: "id",
    value: "fields",
    appends: true,
    searchable: true,
    orders: ["Oldest first", "Newest first"],
  },
  hyperloglog: { counts: "Estimated count", name: "element" },
};

export function editorOf(entry, edit, pager) {
  if (entry.type === "string") return stringEditor(entry, edit);
  return h(
    "div",
    { class: "editor" },
    entry.type !== "hyperloglog" && membersTable(entry, edit),
    pager,
    addForm(entry.type, edit, true),
  );
}

/** A text field for a value: `{area, read, binary}`. Browsers turn carriage returns into line feeds. */
export function field(value, props) {
  const crlf = typeof value === "string" && value.includes("\r\n") && !/\r(?!\n)|(?<!\r)\n/.test(value);
  const binary = typeof value !== "string" || (!crlf && value.includes("\r"));
  const area = h("textarea", { spellcheck: "false", ...props });
  area.value = binary
    ? (value.base64 ?? btoa(Array.from(bytesOf(value), (byte) => String.fromCharCode(byte)).join("")))
    : value;
  const read = () =>
    binary ? { base64: area.value.replace(/\s/g, "") } : crlf ? area.value.replaceAll("\n", "\r\n") : area.value;
  return { area, read, binary };
}

const contentOf = (sibling) => sibling.value ?? { base64: sibling.value_base64 };

function form(props, submit, ...children) {
  const on = {
    submit: (event) => {
      event.preventDefault();
      submit();
    },
    keydown: (event) =>
      event.key === "Enter" && (event.ctrlKey || event.metaKey) && event.currentTarget.requestSubmit(),
  };
  return h("form", { ...props, on }, children);
}

function stringEditor({ siblings, context }, edit) {
  if (siblings.length === 1) return withJsonView(parse(siblings[0].value), stringForm(siblings[0], context, edit));
  const merged = h("div", { class: "editor writes" });
  const start = (sibling, note) =>
    show(
      merged,
      note && h("p", { class: "note", id: "merge-note" }, note),
      stringForm(sibling, context, edit, "Replace the siblings"),
    );
  start(...proposal(siblings));
  return h(
    "div",
    { class: "editor" },
    h(
      "p",
      {},
      `${siblings.length} values were written concurrently.`,
      h("span", { class: "writes" }, " Choose one, or merge them below."),
    ),
    h(
      "ol",
      { class: "siblings", id: "siblings" },
      siblings.map((sibling, index) =>
        h(
          "li",
          {},
          parse(sibling.value)
            ? highlighted(parse(sibling.value))
            : h("pre", {}, sibling.value ?? shown(contentOf(sibling))),
          h(
            "div",
            { class: "bar" },
            h(
              "span",
              { class: "note" },
              `${size(bytesOf(contentOf(sibling)).length)} · ${new Date(sibling.last_modified).toLocaleString("en-GB")}`,
            ),
            h(
              "button",
              { type: "button", class: "quiet writes", id: `choose-${index}`, on: { click: () => start(sibling) } },
              "Use this",
            ),
          ),
        ),
      ),
    ),
    merged,
  );
}

/** `[sibling, note]`: a value to replace all siblings. Lines of text are joined, JSON is merged, and otherwise the newest value is proposed. */
function proposal(siblings) {
  const byAge = [...siblings].sort((one, other) => one.last_modified.localeCompare(other.last_modified));
  const trees = byAge.map((sibling) => parse(sibling.value));
  if (trees.every(Boolean)) {
    const { text, conflicts } = merge(trees);
    const differing = conflicts.length
      ? ` The newest value was taken for: ${conflicts.slice(0, 10).map(shown).join(", ")}${conflicts.length > 10 ? " and more" : ""}.`
      : "";
    return [
      { ...byAge.at(-1), value: text },
      `This proposal has the fields and array items of all siblings.${differing}`,
    ];
  }
  if (siblings.some(({ value, content_type: type }) => value === undefined || JSON_TYPE.test(type) || isJson(value)))
    return [byAge.at(-1), "This is the newest value."];
  return [{ ...siblings.at(-1), value: siblings.map((sibling) => sibling.value).join("\n") }];
}

/** JSON is shown formatted. The editor has the stored text, so that saving changes only what the user has changed. */
function withJsonView(tree, editor) {
  if (!tree) return editor;
  const panes = [highlighted(tree, { id: "json", class: "json framed", tabindex: 0 }), editor];
  const choose = (chosen) =>
    panes.forEach((pane, at) => {
      pane.hidden = at !== chosen;
      tabs[at].ariaPressed = String(at === chosen);
    });
  const tabs = ["Formatted", "Source"].map((label, at) =>
    h(
      "button",
      { type: "button", id: `json-${label.toLowerCase()}`, on: { click: () => choose(at) } },
      label,
      at > 0 && h("span", { class: "writes" }, " and editor"),
    ),
  );
  choose(0);
  return h(
    "div",
    { class: "editor" },
    h("div", { class: "row" }, h("div", { class: "segments", role: "group", "aria-label": "View" }, tabs)),
    panes,
  );
}

/** For a member whose value is long JSON: a line that unfolds to the formatted value. */
function jsonDetails(value, props) {
  if (value.length < SHORT_LETTERS || !parse(value)) return null;
  const toggle = ({ target }) => target.children.length > 1 || target.append(highlighted(parse(value)));
  return h("details", { ...props, on: { toggle } }, h("summary", { class: "note" }, "Formatted JSON"));
}

/** The context goes back with the write, so that it replaces only the values that were shown. */
export function stringForm(sibling, context, edit, action = "Save") {
  const { area, read, binary } = field(contentOf(sibling), { id: "value", rows: 7 });
  const type = h("input", {
    id: "content-type",
    value: sibling.content_type,
    placeholder: "none",
    maxlength: 255,
    spellcheck: "false",
  });
  const save = () => {
    if (!binary && JSON_TYPE.test(type.value) && !isJson(area.value))
      return say(
        byId("entry-result"),
        "Not saved: the value is not valid JSON. Correct it, or change the content type.",
        true,
      );
    return edit({ action: "save", value: read(), content_type: type.value, context });
  };
  return form(
    { class: "editor" },
    save,
    h("label", {}, binary ? "Value, in base64" : "Value", area),
    h(
      "div",
      { class: "row" },
      h("label", { class: "grow" }, "Content type", type),
      h("button", { id: "save", class: "writes", title: "Ctrl+Enter" }, action),
    ),
  );
}

function membersTable({ type, members }, edit) {
  const element = h("table", { id: "entry-members" });
  const columns = [TYPES[type].name, TYPES[type].value, ""].filter((column) => column !== undefined);
  table(
    element,
    columns,
    members.map((member, index) => memberRow(type, member, index, edit)),
    "Nothing found.",
  );
  return h("div", { class: "scroll tall" }, element);
}

function memberRow(type, { name, value }, index, edit) {
  const label = `${TYPES[type].name} ${shown(name)}`;
  const change = (next) =>
    type === "list"
      ? { action: "element", index: Number(name), seen: value, value: next }
      : next === null
        ? { action: "remove", type, name }
        : { action: "set", type, name, seen: value, value: next };
  const remove = async () =>
    (await confirmed(
      `Delete this ${type === "list" ? "element" : type === "stream" ? "entry" : TYPES[type].name}?`,
      shown(type === "list" ? value : name),
    )) && edit(change(null));
  let cell = null;
  let save = null;
  if (Array.isArray(value)) {
    cell = h(
      "td",
      { class: "text wide mono" },
      value.map((part, at) => (at % 2 ? `${shown(part)}  ` : h("span", { class: "note" }, `${shown(part)}: `))),
      value.map((part) => jsonDetails(part)),
    );
  } else if (value !== null) {
    const { area, read, binary } = field(value, {
      id: `member-value-${index}`,
      rows: 1,
      "aria-label": `Value of ${label}`,
    });
    save = h(
      "button",
      {
        type: "button",
        id: `member-save-${index}`,
        hidden: true,
        "aria-label": `Save ${label}`,
        on: { click: () => edit(change(read())) },
      },
      "Save",
    );
    area.addEventListener("input", () => {
      save.hidden = false;
    });
    area.addEventListener(
      "keydown",
      (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && save.click(),
    );
    cell = h(
      "td",
      { class: type === "sorted-set" ? null : "wide" },
      area,
      binary && h("span", { class: "note" }, "base64"),
      jsonDetails(value, { id: `member-json-${index}` }),
    );
  }
  return h(
    "tr",
    {},
    h(
      "th",
      {
        scope: "row",
        class: TYPES[type].appends ? "mono" : `mono text${cell && type !== "sorted-set" ? "" : " wide"}`,
      },
      shown(name),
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

/** The node refuses the edit unless the key `exists`, or does not: an expired key must not return without its TTL. */
export function addForm(type, edit, exists) {
  const labels =
    type === "stream" ? { name: "field", value: "value" } : type === "list" ? { value: "element" } : TYPES[type];
  const [name, value] = ["name", "value"].map((part) =>
    h("input", { id: `add-${part}`, autocomplete: "off", spellcheck: "false", required: part === "name" }),
  );
  const add = () =>
    edit(
      TYPES[type].appends
        ? { action: "append", type, exists, values: labels.name ? [name.value, value.value] : [value.value] }
        : { action: "set", type, exists, name: name.value, value: value.value },
    );
  return form(
    { class: "row writes" },
    add,
    labels.name && h("label", { class: "grow" }, `New ${labels.name}`, name),
    labels.value && h("label", { class: "grow" }, labels.name ? `Its ${labels.value}` : `New ${labels.value}`, value),
    h("button", { id: "add" }, TYPES[type].appends ? "Append" : exists && labels.value ? "Add or replace" : "Add"),
  );
}
