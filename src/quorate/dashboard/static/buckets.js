// The Buckets view: every bucket with its kind and size, and a form for its properties.

import { get, segment, send } from "./api.js";
import { lossesOf } from "./bucket-losses.js";
import { PROPERTIES } from "./bucket-properties.js";
import { badge, byId, confirmed, duration, h, number, say, show, size, table } from "./dom.js";
import { itemCountOf } from "./item-count.js";
import { escaped, isTable, kindOf, linkTo, shown, TABLE_PREFIX, TABLES_BUCKET } from "./names.js";
import { limitCell, sizeSetting } from "./usage.js";

const PAGES_MAX = 50;
const TABLES_COUNTED_MAX = 20;
const undoList = h("table", { id: "undo-list" });
const undoCard = h(
  "article",
  { class: "card", hidden: true },
  h("h2", {}, "Can be undone"),
  h("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": "Can be undone" }, undoList),
);
let loaded = null;

/** The properties as a person sets them. */
function settings(properties) {
  const entries = Object.values(PROPERTIES).map(({ name, kind, choices, default: usual }) => {
    const unset = { choice: choices[0], flag: usual === "`false`" ? false : "" }[kind] ?? "";
    return [name, kind === "size" ? sizeSetting(properties[name]) : (properties[name] ?? unset)];
  });
  return { ...Object.fromEntries(entries), ...(properties.every_region && { w: "each" }) };
}

export function setUpBuckets() {
  byId("view-buckets").prepend(undoCard);
  byId("bucket-load").addEventListener("click", () => load());
  byId("bucket-name").addEventListener("input", () => {
    byId("bucket-save").disabled = true;
  });
  byId("bucket-name").addEventListener("keydown", (event) => {
    if (event.key === "Enter" && byId("bucket-save").disabled) load(); // A disabled button blocks the submission.
  });
  byId("bucket-form").addEventListener("submit", (event) => {
    event.preventDefault();
    (loaded && !byId("bucket-save").disabled ? save : load)();
  });
}

export async function drawBuckets() {
  const found = new Map();
  let page = {};
  if (!byId("bucket-list").rows.length) table(byId("bucket-list"), [], [], "Counting …");
  for (let count = 0; count < PAGES_MAX && (!count || page.cursor); count += 1) {
    page = await get(`/v1/buckets?dead=true${page.cursor ? `&cursor=${page.cursor}` : ""}`);
    if (!count) drawUndos(page.undo ?? []);
    for (const one of page.buckets) found.set(escaped(one.bucket), one);
    const buckets = [...found.values()]
      .filter(({ bucket }) => bucket !== TABLES_BUCKET)
      .sort((one, other) => shown(one.bucket).localeCompare(shown(other.bucket), "en"));
    table(
      byId("bucket-list"),
      ["bucket", "kind", "keys", "live", "dead", "limit", "n / r / w", "TTL", "writes", ""],
      buckets.map(row),
      page.cursor ? "Counting …" : "There are no buckets yet. A bucket exists as soon as you write to it.",
    );
  }
  const defaults = Object.entries(settings(page.defaults))
    .filter(([name, value]) => value !== "" && PROPERTIES[name].may_be_default)
    .map(([name, value]) => `${name}=${value}`)
    .join(", ");
  byId("bucket-defaults").textContent =
    `${page.cursor ? "More buckets exist: `quorate bucket list` shows all. " : ""}Dead bytes are deleted or expired, but still stored. Sizes are for one copy${page.incomplete ? ", and some replicas did not answer" : ""}. New buckets have ${defaults}.`;
  for (const cell of [...byId("bucket-list").querySelectorAll("[data-table]")].slice(0, TABLES_COUNTED_MAX)) {
    if (cell.isConnected) cell.textContent = await itemCountOf(cell.dataset.table);
  }
}

function drawUndos(undos) {
  const time = (unixMs) => new Date(unixMs).toLocaleString("en-GB");
  const undoRow = (one) =>
    h(
      "tr",
      {},
      h("th", { scope: "row" }, one.command),
      h("td", { class: "text" }, one.buckets.map((name) => shown(name)).join(", ")),
      h("td", {}, number(one.keys)),
      h("td", { class: "text" }, one.user, one.address && ` from ${one.address}`),
      h("td", {}, time(one.at_ms)),
      h("td", {}, time(one.until_ms)),
      h("td", {}, h("code", {}, `quorate bucket rollback --id ${one.id}`)),
    );
  undoCard.hidden = !undos.length;
  table(undoList, ["command", "buckets", "keys", "by", "at", "until", "undo with"], undos.map(undoRow));
}

function row(one) {
  const { bucket, keys = 0, bytes = 0, dead_bytes: dead = 0 } = one;
  const { n, r, w, ttl, durability, strict, read_only: readOnly } = settings(one.properties);
  const change = () => load(bucket).then(() => byId("bucket-form").scrollIntoView({ block: "nearest" }));
  return h(
    "tr",
    {},
    h("th", { scope: "row", class: "text" }, h("a", { href: linkTo(bucket) }, shown(bucket))),
    h("td", {}, badge(`kind ${kindOf(one)}`, kindOf(one))),
    isTable(bucket) ? h("td", { data: { table: bucket.slice(TABLE_PREFIX.length) } }, "–") : h("td", {}, number(keys)),
    h("td", {}, size(bytes)),
    h("td", {}, size(dead)),
    limitCell({ ...one.properties, live_bytes: bytes }),
    h("td", {}, `${n} / ${r} / ${w}`),
    h("td", {}, ttl ? duration(ttl) : "–"),
    h(
      "td",
      {},
      readOnly
        ? "read-only"
        : `${durability === "fsync" ? "synced to disk" : "synced every second"}${strict ? ", strict" : ""}`,
    ),
    h(
      "td",
      {},
      typeof bucket === "string" &&
        !isTable(bucket) &&
        h("button", { type: "button", class: "quiet", on: { click: change } }, "Change"),
    ),
  );
}

async function load(name = byId("bucket-name").value) {
  if (!name) return;
  byId("bucket-name").value = name;
  try {
    draw(await get(`/v1/buckets/${segment(name)}`));
    say(byId("bucket-result"), "");
  } catch (error) {
    say(byId("bucket-result"), error.message, true);
  }
}

function draw({ bucket, properties: found }) {
  const properties = settings(found);
  loaded = { bucket, properties };
  show(
    byId("bucket-fields"),
    Object.values(PROPERTIES)
      .filter(({ name }) => name !== "regions" || properties.regions)
      .map((one) => h("label", {}, one.label, field(one, String(properties[one.name])))),
  );
  byId("bucket-save").disabled = false;
}

function field({ name, kind, choices, lowest }, value) {
  const id = `bucket-field-${name}`;
  const options = { choice: choices, flag: [...(value ? [] : [""]), "false", "true"] }[kind];
  const option = (choice) => h("option", { value: choice, selected: choice === value }, choice || "default");
  if (options) return h("select", { id }, options.map(option));
  if (kind === "size") return h("input", { id, size: 12, placeholder: "such as 20GB", value });
  if (kind === "names" || choices.includes(value)) return h("input", { id, type: "text", value });
  return h("input", { id, type: "number", min: lowest, value });
}

/** The JSON value of a field's text. An empty field resets its property. */
function parse({ kind }, text) {
  if (kind === "flag") return text === "true";
  return kind !== "names" && /^\d+$/.test(text) ? Number(text) : text || null;
}

async function save() {
  const changes = {};
  for (const [name, value] of Object.entries(loaded.properties)) {
    const text = byId(`bucket-field-${name}`)?.value ?? String(value);
    if (text !== String(value)) changes[name] = parse(PROPERTIES[name], text.trim());
  }
  if (!Object.keys(changes).length) return say(byId("bucket-result"), "No change.");
  try {
    const { bucket, properties } = loaded;
    const losses = await lossesOf(bucket, properties, changes);
    if (losses.length && !(await confirmed("Change this bucket?", losses.join(" "), "Change the bucket"))) return;
    draw(await send("PUT", `/v1/buckets/${segment(bucket)}`, changes));
    say(byId("bucket-result"), "Changed.");
    await drawBuckets();
  } catch (error) {
    say(byId("bucket-result"), `Not changed: ${error.message}`, true);
  }
}
