// One key: its facts, its editor (`editors.js`), its TTL and its replicas.

import { entryPath, get, send, where } from "./api.js";
import { badge, byId, clock, confirmed, counted, duration, fact, h, number, say, show, size, table } from "./dom.js";
import { TYPES, addForm, editorOf, stringForm } from "./editors.js";
import { escaped, isTable, linkTo, shown } from "./names.js";
import { showPlace } from "./ring.js";

let current = null; // {bucket, key, after}. Replies for another one are dropped.
let onEdited = () => {};
let busy = false;

export function watchEdits(listener) {
  onEdited = listener;
}

export function closeEntry() {
  current = null;
  show(byId("entry"), h("p", { class: "empty" }, "Choose a key to see and edit it."));
  say(byId("entry-result"), "");
  byId("replicas-card").hidden = true;
}

export async function openEntry(bucket, key, after = null) {
  current = { bucket, key, after };
  say(byId("entry-result"), "");
  if (await load(current) && byId("entry").getBoundingClientRect().top > innerHeight / 2) byId("entry").scrollIntoView();
}

async function load(own) {
  try {
    const entry = await get(entryPath(own.bucket, own.key) + (own.after === null ? "" : `&after=${escaped(own.after)}`));
    if (own === current) {
      draw(own, entry);
      drawReplicas(own);
    }
    return entry;
  } catch (error) {
    if (own === current) {
      show(byId("entry"), h("h2", {}, shown(own.key)));
      byId("replicas-card").hidden = true;
      say(byId("entry-result"), error.message, true);
    }
    return null;
  }
}

/** Send one edit, and resolve to whether it is done. After a failure, what the user has typed stays. */
async function post(bucket, key, edit) {
  if (busy) return false;
  busy = true;
  say(byId("entry-result"), "");
  try {
    await send("POST", entryPath(bucket, key), { edit });
    return true;
  } catch (error) {
    const unknown = error.status === 504 || error.status === 0;
    say(byId("entry-result"), unknown ? `Outcome unknown: ${error.message}. Reload the key.` : `Not done: ${error.message}.`, true);
    return false;
  } finally {
    busy = false;
  }
}

async function apply(own, edit) {
  if (!(await post(own.bucket, own.key, edit))) return;
  const entry = await load(own);
  if (!entry) return;
  onEdited(own.bucket, own.key, entry);
  if (own === current) say(byId("entry-result"), edit.action === "delete" ? "Deleted." : "Saved.");
}

function draw(own, entry) {
  const { bucket, key } = own;
  const exists = entry.type !== "none";
  const edit = (change) => apply(own, change);
  const button = (id, text, click, look = "quiet") => h("button", { type: "button", id, class: look, on: { click } }, text);
  const remove = async () => (await confirmed("Delete this key?", `${shown(bucket)}: ${shown(key)}`)) && edit({ action: "delete" });
  show(
    byId("entry"),
    h("div", { class: "bar" }, h("h2", { id: "entry-key" }, shown(key) || "(empty)"), h(
      "div", { class: "row" }, button("entry-reload", "Reload", () => openEntry(bucket, key, own.after)), exists && button("entry-delete", "Delete …", remove, "danger"),
    )),
    exists ? [
      h(
        "dl", { class: "facts" }, fact("Type", badge(entry.type), "entry-type"), fact("Size", size(entry.size_bytes)),
        entry.type !== "string" && fact(TYPES[entry.type].counts, number(entry.count), "entry-count"),
        fact("Expires", entry.ttl_ms === null ? "never" : `in ${duration(entry.ttl_ms / 1000)}`, "entry-ttl"),
      ),
      editorOf(entry, edit, (own.after !== null || entry.after !== null) && h(
        "div", { class: "row" }, own.after !== null && button("page-first", "First page", () => openEntry(bucket, key)),
        entry.after !== null && button("page-next", "Next page", () => openEntry(bucket, key, entry.after)),
      )),
      ttlForm(entry, edit),
    ] : h("p", { class: "empty" }, "This key holds no value."),
  );
}

function ttlForm(entry, edit) {
  const seconds = h("input", { id: "ttl-seconds", type: "number", min: 1, required: true });
  const submit = (event) => {
    event.preventDefault();
    edit({ action: "expire", ttl: Number(seconds.value) });
  };
  return h(
    "form", { class: "row ttl", on: { submit } }, h("label", {}, "TTL in seconds", seconds), h("button", { id: "ttl-set", class: "quiet" }, "Set TTL"),
    entry.ttl_ms !== null && h("button", { type: "button", id: "ttl-remove", class: "quiet", on: { click: () => edit({ action: "expire", ttl: 0 }) } }, "Never expire"),
  );
}

export function newEntry(inBucket) {
  closeEntry();
  const bucket = h("input", { id: "new-bucket", value: shown(inBucket), spellcheck: "false" });
  const key = h("input", { id: "new-key", spellcheck: "false", autocomplete: "off" });
  const type = h("select", { id: "new-type" }, ["string", ...Object.keys(TYPES)].map((name) => h("option", {}, name)));
  const form = h("div");
  const create = async (edit) => {
    const names = [bucket.value === shown(inBucket) ? inBucket : bucket.value, key.value];
    if (!bucket.value || !key.value) return say(byId("entry-result"), "Enter a bucket and a key.", true);
    if (isTable(names[0])) return say(byId("entry-result"), "This name is for a table. Choose the table, and add an item there.", true);
    if (!(await post(...names, edit))) return undefined;
    location.hash = linkTo(...names);
    return onEdited(...names, await get(entryPath(...names)));
  };
  const drawForm = () => show(form, type.value === "string" ? stringForm({ value: "", content_type: "text/plain" }, null, create) : addForm(type.value, create, false));
  type.addEventListener("change", drawForm);
  drawForm();
  show(byId("entry"), h("h3", {}, "New key"), h("div", { class: "row" }, h("label", { class: "grow" }, "Bucket", bucket), h("label", { class: "grow" }, "Key", key), h("label", {}, "Type", type)), form);
  (inBucket ? key : bucket).focus();
}

async function drawReplicas(own) {
  const place = await where(own.bucket, own.key).catch(() => null);
  if (own !== current) return;
  byId("replicas-card").hidden = !place;
  if (!place) return;
  showPlace("replicas-ring", place);
  const digests = new Set(place.replicas.filter((replica) => replica.digest || replica.state === "absent").map((replica) => replica.digest));
  byId("replicas-agreement").textContent = digests.size > 1 ? "The replicas differ. A read or the next repair makes them equal." : "All replicas that answered are equal.";
  table(byId("replicas"), ["node", "state", "versions"], place.replicas.map((replica) => h(
    "tr", { data: { state: replica.state } }, h("th", { scope: "row" }, replica.node), h("td", { class: "state" }, replica.state),
    h("td", { title: `digest ${replica.digest ?? "–"}, clock ${JSON.stringify(replica.clock ?? {})}` }, [...(replica.siblings ?? []), ...(replica.cells ?? [])].map((one) => h(
      "div", { title: one.dot }, `${one.tombstone ? "tombstone" : one.count ? counted(one.count, "cell") : size(one.value_bytes)} `, h("span", { class: "note" }, clock(one.unix_ms)),
    ))),
  )));
}
