// The form that creates a key. Each bucket keeps its draft of one.

import { accessTo, entryPath, get } from "./api.js";
import { refusedText } from "./conflict.js";
import { byId, h, say, show } from "./dom.js";
import { draftsOf } from "./drafts.js";
import { closeEntry } from "./entry.js";
import { TYPES } from "./entry-types.js";
import { editFailureText, sendEdit, showsEdit } from "./entry-writes.js";
import { lineField, whileInert } from "./fields.js";
import { refresh } from "./follow.js";
import { addForm } from "./member-editor.js";
import { isTable, linkTo, shown } from "./names.js";
import { stringForm } from "./string-editor.js";

const TYPE_FIELD = { id: "new-type", label: "type", initial: "string" };

export function newEntry(inBucket) {
  closeEntry();
  const { bucket, key } = draw(inBucket, draftsOf(inBucket));
  (inBucket ? key : bucket).area.focus();
}

/** Show the form again if the user has left it with a draft. */
export function resumeNewEntry(inBucket) {
  const drafts = draftsOf(inBucket);
  if (drafts.size) draw(inBucket, drafts);
}

function draw(inBucket, drafts) {
  const redraw = () => draw(inBucket, drafts);
  drafts.begin(redraw);
  const nameField = (id, label, initial) => drafts.bind({ id, label, initial }, (value) => lineField(value, { id }));
  const bucket = nameField("new-bucket", "bucket", shown(inBucket));
  const key = nameField("new-key", "key", "");
  const { area: type } = drafts.bind(TYPE_FIELD, typeField);
  const chosenBucket = () => (bucket.read() === shown(inBucket) ? inBucket : bucket.read());
  const edit = (change, fieldIds) =>
    whileInert(editor, () => create({ bucket: chosenBucket(), key: key.read(), drafts, editor }, change, fieldIds));
  const editor = h(
    "div",
    { class: "editor" },
    h("h3", {}, "New key"),
    h(
      "div",
      { class: "row" },
      h("label", { class: "grow" }, "Bucket", bucket.area),
      h("label", { class: "grow" }, "Key", key.area),
      h("label", {}, "Type", type),
    ),
    type.value === "string"
      ? stringForm({ value: "", content_type: "text/plain" }, null, { drafts, edit })
      : addForm(type.value, { drafts, edit }, false),
    drafts.summary(),
  );
  const chooseType = (name) => {
    drafts.set(TYPE_FIELD.id, name === TYPE_FIELD.initial ? null : name);
    redraw();
  };
  const offerTypes = async () => {
    const { properties, locked } = bucket.read() ? await accessTo(chosenBucket()).catch(() => ({})) : {};
    if (!editor.isConnected) return;
    for (const option of type.options) {
      option.disabled = Boolean(TYPES[option.value]?.appends && properties && properties.conflicts !== "none");
      option.textContent = option.disabled ? `${option.value} (needs conflicts=none)` : option.value;
    }
    if (type.selectedOptions[0].disabled) chooseType(TYPE_FIELD.initial);
    byId("entry").classList.toggle("locked", Boolean(locked));
    say(byId("entry-result"), locked ?? "", true);
  };
  type.addEventListener("change", () => chooseType(type.value));
  bucket.area.addEventListener("change", offerTypes);
  show(byId("entry"), editor);
  offerTypes();
  return { bucket, key };
}

function typeField(chosen) {
  const option = (name) => h("option", { value: name, selected: name === chosen }, name);
  const area = h("select", { id: TYPE_FIELD.id }, ["string", ...Object.keys(TYPES)].map(option));
  return { area, read: () => area.value };
}

async function create(target, edit, fieldIds) {
  const { bucket, key, drafts, editor } = target;
  const refuse = (text) => say(byId("entry-result"), text, true);
  if (!bucket || !key) return refuse("Enter a bucket and a key.");
  if (isTable(bucket)) return refuse("This name is for a table. Choose the table, and add an item there.");
  say(byId("entry-result"), "");
  try {
    await sendEdit(target, edit, fieldIds);
  } catch (error) {
    if (error.status !== 412) return refuse(editFailureText(error, edit));
    const entry = error.isRepeat && (await get(entryPath(bucket, key)).catch(() => null));
    if (!entry || !showsEdit(entry, edit))
      return refuse(refusedText(error, "this key exists already. Choose another name, or search for it to edit it."));
  }
  drafts.clear();
  if (editor.checkVisibility()) location.hash = linkTo(bucket, key);
  return refresh();
}
