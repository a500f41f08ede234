// The form that creates a key.

import { accessTo, entryPath, send } from "./api.js";
import { byId, h, say, show } from "./dom.js";
import { Drafts } from "./drafts.js";
import { closeEntry } from "./entry.js";
import { TYPES } from "./entry-types.js";
import { refresh } from "./follow.js";
import { addForm } from "./member-editor.js";
import { isTable, linkTo, shown } from "./names.js";
import { failureText } from "./outcome.js";
import { stringForm } from "./string-editor.js";

export function newEntry(inBucket) {
  closeEntry();
  const bucket = h("input", { id: "new-bucket", value: shown(inBucket), spellcheck: "false" });
  const key = h("input", { id: "new-key", spellcheck: "false", autocomplete: "off" });
  const type = h(
    "select",
    { id: "new-type" },
    ["string", ...Object.keys(TYPES)].map((name) => h("option", { value: name }, name)),
  );
  const chosenBucket = () => (bucket.value === shown(inBucket) ? inBucket : bucket.value);
  const editor = h("div");
  const drafts = new Drafts();
  let isSending = false;
  const edit = async (change) => {
    if (isSending) return;
    isSending = true;
    await create(chosenBucket(), key.value, change);
    isSending = false;
  };
  const drawForm = () =>
    show(
      editor,
      type.value === "string"
        ? stringForm({ value: "", content_type: "text/plain" }, null, { drafts, edit })
        : addForm(type.value, { drafts, edit }, false),
    );
  type.addEventListener("change", drawForm);
  const offerTypes = async () => {
    const { properties, locked } = bucket.value ? await accessTo(chosenBucket()).catch(() => ({})) : {};
    if (!editor.isConnected) return;
    for (const option of type.options) {
      option.disabled = Boolean(TYPES[option.value]?.appends && properties && properties.conflicts !== "none");
      option.textContent = option.disabled ? `${option.value} (needs conflicts=none)` : option.value;
    }
    if (type.selectedOptions[0].disabled) {
      type.value = "string";
      drawForm();
    }
    byId("entry").classList.toggle("locked", Boolean(locked));
    say(byId("entry-result"), locked ?? "", true);
  };
  bucket.addEventListener("change", offerTypes);
  drawForm();
  show(
    byId("entry"),
    h("h3", {}, "New key"),
    h(
      "div",
      { class: "row" },
      h("label", { class: "grow" }, "Bucket", bucket),
      h("label", { class: "grow" }, "Key", key),
      h("label", {}, "Type", type),
    ),
    editor,
  );
  offerTypes();
  (inBucket ? key : bucket).focus();
}

async function create(bucket, key, edit) {
  const refuse = (text) => say(byId("entry-result"), text, true);
  if (!bucket || !key) return refuse("Enter a bucket and a key.");
  if (isTable(bucket)) return refuse("This name is for a table. Choose the table, and add an item there.");
  say(byId("entry-result"), "");
  try {
    await send("POST", entryPath(bucket, key), { edit });
  } catch (error) {
    return refuse(
      error.status === 412
        ? "Not done: this key exists already. Choose another name, or search for the key to edit it."
        : failureText(error, "Search for the key."),
    );
  }
  location.hash = linkTo(bucket, key);
  return refresh();
}
