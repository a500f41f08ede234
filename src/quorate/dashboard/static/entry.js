// One key: its facts, its editor (`editors.js`), its TTL and its replicas.

import { accessTo, entryPath, get, send, where, whereOnAllSides } from "./api.js";
import { drawCopies, pauseAfter } from "./copies.js";
import { badge, byId, confirmed, duration, fact, h, number, say, show, size } from "./dom.js";
import { addForm, editorOf, stringForm, TYPES } from "./editors.js";
import { groupsOf } from "./groups.js";
import { isLocal } from "./local.js";
import { escaped, isTable, linkTo, shown } from "./names.js";
import { showPlace } from "./ring.js";

const PAGE_ROWS = 100;
const REQUESTS_MAX = 100; // For one page of a search.
const RETRY_MS = 1000;
let current = null; // {bucket, key, after, text, reverse}. Replies for another one are dropped.
let onEdited = () => {};
let busy = false;

export function watchEdits(listener) {
  onEdited = listener;
}

export function closeEntry() {
  current = null;
  byId("entry").classList.remove("locked");
  show(byId("entry"), h("p", { class: "empty" }, "Choose a key to see and edit it."));
  say(byId("entry-result"), "");
  byId("replicas-card").hidden = true;
}

export async function openEntry(bucket, key, view = {}) {
  current = { after: null, text: "", reverse: false, ...view, bucket, key, timer: 0 };
  say(byId("entry-result"), "");
  if ((await load(current)) && byId("entry").getBoundingClientRect().top > innerHeight / 2)
    byId("entry").scrollIntoView();
}

async function load(own) {
  try {
    const [entry, { locked }] = await Promise.all([readPage(own), accessTo(own.bucket)]);
    if (own === current) {
      draw(own, entry, locked);
      followReplicas(own);
    }
    return entry;
  } catch (error) {
    if (own === current) {
      show(byId("entry"), h("h2", {}, shown(own.key)));
      byId("replicas-card").hidden = true;
      say(byId("entry-result"), error.message, true);
      if (error.status >= 500) followReplicas(own); // They show why the read has failed.
    }
    return null;
  }
}

/** Read a page of the key. A search repeats its request until the page is full. */
async function readPage(own) {
  const members = [];
  for (let count = 1, { after } = own; ; count += 1) {
    const query = `&limit=${PAGE_ROWS - members.length}&contains=${escaped(own.text)}&reverse=${own.reverse}${after === null ? "" : `&after=${escaped(after)}`}`;
    const entry = await get(entryPath(own.bucket, own.key) + query);
    members.push(...entry.members);
    ({ after } = entry);
    if (!own.text || after === null || members.length >= PAGE_ROWS || count >= REQUESTS_MAX || own !== current)
      return { ...entry, members };
    byId("entry").querySelector("#member-search-go")?.replaceChildren("Searching …");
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
    say(
      byId("entry-result"),
      unknown ? `Outcome unknown: ${error.message}. Reload the key.` : `Not done: ${error.message}.`,
      true,
    );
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

function draw(own, entry, locked) {
  const { bucket, key } = own;
  const exists = entry.type !== "none";
  const edit = (change) => apply(own, change);
  const button = (id, text, click, look = "quiet") =>
    h("button", { type: "button", id, class: look, on: { click } }, text);
  const view = (change) => openEntry(bucket, key, { ...own, after: null, ...change });
  const remove = async () =>
    (await confirmed("Delete this key?", `${shown(bucket)}: ${shown(key)}`)) && edit({ action: "delete" });
  show(
    byId("entry"),
    h(
      "div",
      { class: "bar" },
      h("h2", { id: "entry-key" }, shown(key) || "(empty)"),
      h(
        "div",
        { class: "row" },
        button("entry-reload", "Reload", () => view({ after: own.after })),
        exists && button("entry-delete", "Delete …", remove, "danger writes"),
      ),
    ),
    exists
      ? [
          h(
            "dl",
            { class: "facts" },
            fact("Type", badge(entry.type), "entry-type"),
            fact("Size, with the key", size(entry.size_bytes)),
            entry.type !== "string" && fact(TYPES[entry.type].counts, number(entry.count), "entry-count"),
            fact("Expires", entry.ttl_ms === null ? "never" : `in ${duration(entry.ttl_ms / 1000)}`, "entry-ttl"),
            fact("Redis name", h("span", { class: "mono" }, shown(entry.redis_name)), "entry-name"),
          ),
          locked && h("p", { class: "note", id: "entry-locked" }, locked),
          TYPES[entry.type]?.searchable && searchForm(own, entry.type, view),
          editorOf(
            entry,
            edit,
            (own.after !== null || entry.after !== null) &&
              h(
                "div",
                { class: "row" },
                own.after !== null && button("page-first", "First page", () => view({})),
                entry.after !== null &&
                  button("page-next", own.text ? "Search further" : "Next page", () => view({ after: entry.after })),
              ),
          ),
          entry.type === "stream" && groupsOf(entry.redis_name),
          ttlForm(entry, edit),
        ]
      : h("p", { class: "empty" }, "This key holds no value."),
  );
  byId("entry").classList.toggle("locked", Boolean(locked));
  for (const area of byId("entry").querySelectorAll("textarea")) area.readOnly = Boolean(locked);
}

function searchForm(own, type, view) {
  const text = h("input", {
    id: "member-search",
    type: "search",
    value: own.text,
    placeholder: `Search the ${TYPES[type].counts.toLowerCase()}`,
    "aria-label": "Text to search for",
    autocomplete: "off",
    spellcheck: "false",
  });
  const submit = (event) => {
    event.preventDefault();
    view({ text: text.value });
  };
  const orders = TYPES[type].orders?.map((label, at) =>
    h(
      "button",
      {
        type: "button",
        id: `order-${at}`,
        "aria-pressed": String(own.reverse === Boolean(at)),
        on: { click: () => view({ reverse: Boolean(at) }) },
      },
      label,
    ),
  );
  return h(
    "form",
    { class: "row", role: "search", on: { submit } },
    h("label", { class: "grow" }, text),
    h("button", { id: "member-search-go", class: "quiet" }, "Search"),
    orders && h("div", { class: "segments", role: "group", "aria-label": "Order" }, orders),
  );
}

function ttlForm(entry, edit) {
  const seconds = h("input", { id: "ttl-seconds", type: "number", min: 1, required: true });
  const submit = (event) => {
    event.preventDefault();
    edit({ action: "expire", ttl: Number(seconds.value) });
  };
  return h(
    "form",
    { class: "row part writes", on: { submit } },
    h("label", {}, "TTL in seconds", seconds),
    h("button", { id: "ttl-set", class: "quiet" }, "Set TTL"),
    entry.ttl_ms !== null &&
      h(
        "button",
        { type: "button", id: "ttl-remove", class: "quiet", on: { click: () => edit({ action: "expire", ttl: 0 }) } },
        "Never expire",
      ),
  );
}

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
  const form = h("div");
  const create = async (edit) => {
    const names = [chosenBucket(), key.value];
    if (!bucket.value || !key.value) return say(byId("entry-result"), "Enter a bucket and a key.", true);
    if (isTable(names[0]))
      return say(byId("entry-result"), "This name is for a table. Choose the table, and add an item there.", true);
    if (!(await post(...names, edit))) return undefined;
    location.hash = linkTo(...names);
    return onEdited(...names, await get(entryPath(...names)));
  };
  const drawForm = () =>
    show(
      form,
      type.value === "string"
        ? stringForm({ value: "", content_type: "text/plain" }, null, create)
        : addForm(type.value, create, false),
    );
  type.addEventListener("change", drawForm);
  const offerTypes = async () => {
    const { properties, locked } = bucket.value ? await accessTo(chosenBucket()).catch(() => ({})) : {};
    if (!form.isConnected) return;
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
    form,
  );
  offerTypes();
  (inBucket ? key : bucket).focus();
}

/** Show the key's copies, and keep them current while they are visible. */
async function followReplicas(own) {
  clearTimeout(own.timer);
  let pauseMs = RETRY_MS;
  if (!document.hidden && byId("view-data")?.hidden === false) {
    const place = await (isLocal() ? whereOnAllSides : where)(own.bucket, own.key).catch((error) => error);
    if (own !== current) return;
    if (place instanceof Error) {
      say(byId("replicas-agreement"), `The replicas cannot be read: ${place.message}.`, true);
      if (place.status >= 400 && place.status < 500) return; // Each refusal goes to the audit log.
    } else {
      byId("replicas-card").hidden = false;
      showPlace("replicas-ring", place);
      drawCopies("replicas", place);
      say(byId("replicas-agreement"), place.summary);
      pauseMs = pauseAfter(place);
    }
  }
  clearTimeout(own.timer);
  own.timer = setTimeout(() => own === current && followReplicas(own), pauseMs);
}
