// An editor for each type. Each calls `edit(change)` with an edit of POST /v1/buckets/{bucket}/entry.
// A value that a text field would alter is edited as base64.

import { bytesOf, shown } from "./names.js";
import { byId, confirmed, h, say, show, size, table } from "./dom.js";

export const TYPES = {
  hash: { counts: "Fields", name: "field", value: "value" },
  set: { counts: "Members", name: "member" },
  "sorted-set": { counts: "Members", name: "member", value: "score" },
  list: { counts: "Elements", name: "index", value: "element", appends: true },
  stream: { counts: "Entries", name: "id", value: "fields", appends: true },
  hyperloglog: { counts: "Estimated count", name: "element" },
};

export function editorOf(entry, edit, pager) {
  if (entry.type === "string") return stringEditor(entry, edit);
  return h("div", { class: "editor" }, entry.type !== "hyperloglog" && membersTable(entry, edit), pager, addForm(entry.type, edit, true));
}

/** A text field for a value: `{area, read, binary}`. Browsers turn carriage returns into line feeds. */
export function field(value, props) {
  const crlf = typeof value === "string" && value.includes("\r\n") && !/\r(?!\n)|(?<!\r)\n/.test(value);
  const binary = typeof value !== "string" || (!crlf && value.includes("\r"));
  const area = h("textarea", { spellcheck: "false", ...props });
  area.value = binary ? value.base64 ?? btoa(Array.from(bytesOf(value), (byte) => String.fromCharCode(byte)).join("")) : value;
  const read = () => (binary ? { base64: area.value.replace(/\s/g, "") } : crlf ? area.value.replaceAll("\n", "\r\n") : area.value);
  return { area, read, binary };
}

const valueOf = (sibling) => sibling.value ?? { base64: sibling.value_base64 };

function form(props, submit, ...children) {
  const on = {
    submit: (event) => {
      event.preventDefault();
      submit();
    },
    keydown: (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && event.currentTarget.requestSubmit(),
  };
  return h("form", { ...props, on }, children);
}

function stringEditor({ siblings, context }, edit) {
  if (siblings.length === 1) return stringForm(siblings[0], context, edit);
  const merged = h("div");
  const start = (sibling) => show(merged, stringForm(sibling, context, edit, "Replace the siblings"));
  const texts = siblings.map((sibling) => sibling.value);
  start(texts.includes(undefined) ? siblings.at(-1) : { ...siblings.at(-1), value: texts.join("\n") });
  return h(
    "div", { class: "editor" },
    h("p", {}, `${siblings.length} values were written concurrently. Choose one value, or merge them below.`),
    h("ol", { class: "siblings", id: "siblings" }, siblings.map((sibling, index) => h(
      "li", {}, h("pre", {}, sibling.value ?? shown(valueOf(sibling))),
      h(
        "div", { class: "bar" }, h("span", { class: "note" }, `${size(bytesOf(valueOf(sibling)).length)} · ${new Date(sibling.last_modified).toLocaleString("en-GB")}`),
        h("button", { type: "button", class: "quiet", id: `choose-${index}`, on: { click: () => start(sibling) } }, "Use this"),
      ),
    ))),
    merged,
  );
}

/** The context goes back with the write, so that it replaces only the values that were shown. */
export function stringForm(sibling, context, edit, action = "Save") {
  const { area, read, binary } = field(valueOf(sibling), { id: "value", rows: 7 });
  const type = h("input", { id: "content-type", value: sibling.content_type, placeholder: "none", maxlength: 255, spellcheck: "false" });
  const save = () => {
    const isJson = !binary && /^application\/(.+\+)?json\b/.test(type.value);
    if (isJson && !parses(area.value)) return say(byId("entry-result"), "Not saved: the value is not valid JSON. Correct it, or change the content type.", true);
    return edit({ action: "save", value: read(), content_type: type.value, context });
  };
  return form(
    { class: "editor" }, save, h("label", {}, binary ? "Value, in base64" : "Value", area),
    h("div", { class: "row" }, h("label", { class: "grow" }, "Content type", type), h("button", { id: "save", title: "Ctrl+Enter" }, action)),
  );
}

function parses(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

function membersTable({ type, members }, edit) {
  const element = h("table", { id: "entry-members" });
  const columns = [TYPES[type].name, TYPES[type].value, ""].filter((column) => column !== undefined);
  table(element, columns, members.map((member, index) => memberRow(type, member, index, edit)), "Nothing here.");
  return h("div", { class: "scroll tall" }, element);
}

function memberRow(type, { name, value }, index, edit) {
  const label = `${TYPES[type].name} ${shown(name)}`;
  const change = (next) => (type === "list" ? { action: "element", index: Number(name), seen: value, value: next } : next === null ? { action: "remove", type, name } : { action: "set", type, name, seen: value, value: next });
  const remove = async () => (await confirmed(`Delete this ${type === "list" ? "element" : type === "stream" ? "entry" : TYPES[type].name}?`, shown(type === "list" ? value : name))) && edit(change(null));
  let cell = null;
  let save = null;
  if (Array.isArray(value)) {
    cell = h("td", { class: "text wide mono" }, value.map((part, at) => (at % 2 ? `${shown(part)}  ` : h("span", { class: "note" }, `${shown(part)}: `))));
  } else if (value !== null) {
    const { area, read, binary } = field(value, { id: `member-value-${index}`, rows: 1, "aria-label": `Value of ${label}` });
    save = h("button", { type: "button", id: `member-save-${index}`, hidden: true, "aria-label": `Save ${label}`, on: { click: () => edit(change(read())) } }, "Save");
    area.addEventListener("input", () => { save.hidden = false; });
    area.addEventListener("keydown", (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && save.click());
    cell = h("td", { class: "wide" }, area, binary && h("span", { class: "note" }, "base64"));
  }
  return h(
    "tr", {}, h("th", { scope: "row", class: TYPES[type].appends ? "mono" : `mono text${cell ? "" : " wide"}` }, shown(name)), cell,
    h("td", {}, h("div", { class: "row" }, save, h("button", { type: "button", class: "danger", id: `member-remove-${index}`, "aria-label": `Delete ${label}`, on: { click: remove } }, "Delete"))),
  );
}

/** The node refuses the edit unless the key `exists`, or does not: an expired key must not return without its TTL. */
export function addForm(type, edit, exists) {
  const labels = type === "stream" ? { name: "field", value: "value" } : type === "list" ? { value: "element" } : TYPES[type];
  const [name, value] = ["name", "value"].map((part) => h("input", { id: `add-${part}`, autocomplete: "off", spellcheck: "false", required: part === "name" }));
  const add = () => edit(TYPES[type].appends ? { action: "append", type, exists, values: labels.name ? [name.value, value.value] : [value.value] } : { action: "set", type, exists, name: name.value, value: value.value });
  return form(
    { class: "row" }, add, labels.name && h("label", { class: "grow" }, `New ${labels.name}`, name),
    labels.value && h("label", { class: "grow" }, labels.name ? `Its ${labels.value}` : `New ${labels.value}`, value), h("button", { id: "add" }, TYPES[type].appends ? "Append" : exists && labels.value ? "Add or replace" : "Add"),
  );
}
