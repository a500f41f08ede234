// The Buckets view: every bucket with its kind and size.

import { loadBucket, settings, setUpBucketForm } from "./bucket-form.js";
import { bucketPages, followEpochs } from "./bucket-list.js";
import { PROPERTIES } from "./bucket-properties.js";
import { badge, byId, duration, h, number, say, size } from "./dom.js";
import { button } from "./fields.js";
import { flushAll, flushBucket } from "./flush.js";
import { follow, updateTable } from "./follow.js";
import { itemCountOf } from "./item-count.js";
import { escaped, isTable, kindOf, linkTo, shown, TABLE_PREFIX } from "./names.js";
import { drawUndos } from "./undo.js";
import { limitCell } from "./usage.js";

const POLL_MS = 5000;
const TABLES_POLL_MS = 60000; // Counting scans the items.
const TABLES_COUNTED_MAX = 20;
const itemCounts = new Map(); // By bucket.
let list = null;

const tableOf = (bucket) => bucket.slice(TABLE_PREFIX.length);

export function setUpBuckets() {
  setUpBucketForm();
  byId("flush-all").addEventListener("click", () => flushAll(byId("buckets-result")));
  updateTable(byId("bucket-list"), [], [], "Counting …");
  follow("buckets", POLL_MS, load);
  follow("buckets", TABLES_POLL_MS, () => countItems(() => true));
  followEpochs("buckets");
}

async function load() {
  try {
    let found;
    for await (found of bucketPages(undefined, true)) if (!list) drawRows(found);
    list = found;
  } catch (error) {
    say(byId("bucket-defaults"), `The buckets cannot be listed: ${error.message}.`, true);
    return;
  }
  drawUndos(list.undo);
  drawRows(list);
  const defaults = Object.entries(settings(list.defaults))
    .filter(([name, value]) => value !== "" && PROPERTIES[name].may_be_default)
    .map(([name, value]) => `${name}=${value}`)
    .join(", ");
  say(
    byId("bucket-defaults"),
    `${list.cursor ? "More buckets exist: `quorate bucket list` shows all. " : ""}Dead bytes are deleted or expired, but still stored. Sizes are for one copy${list.incomplete ? ", and some replicas did not answer" : ""}. New buckets have ${defaults}.`,
  );
  await countItems((bucket) => !itemCounts.has(bucket));
}

async function countItems(isDue) {
  const tables = (list?.buckets ?? []).map((one) => one.bucket).filter(isTable);
  for (const bucket of itemCounts.keys()) if (!tables.includes(bucket)) itemCounts.delete(bucket);
  for (const bucket of tables.slice(0, TABLES_COUNTED_MAX).filter(isDue)) {
    itemCounts.set(bucket, await itemCountOf(tableOf(bucket)));
    drawRows(list);
  }
}

const drawRows = ({ buckets, cursor }) =>
  updateTable(
    byId("bucket-list"),
    ["bucket", "kind", "keys", "live", "dead", "limit", "n / r / w", "TTL", "writes", ""],
    buckets.map(row),
    cursor ? "Counting …" : "There are no buckets yet. A bucket exists as soon as you write to it.",
  );

function row(one) {
  const { bucket, keys = 0, bytes = 0, dead_bytes: dead = 0 } = one;
  const { n, r, w, ttl, durability, strict, read_only: readOnly } = settings(one.properties);
  const change = () => loadBucket(bucket).then(() => byId("bucket-form").scrollIntoView({ block: "nearest" }));
  const flush = () => flushBucket(bucket, byId("buckets-result"));
  return h(
    "tr",
    { data: { bucket: escaped(bucket) } },
    h("th", { scope: "row", class: "text" }, h("a", { href: linkTo(bucket) }, shown(bucket))),
    h("td", {}, badge(`kind ${kindOf(one)}`, kindOf(one))),
    isTable(bucket)
      ? h("td", { data: { table: tableOf(bucket) } }, itemCounts.get(bucket) ?? "–")
      : h("td", {}, number(keys)),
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
      !isTable(bucket) &&
        h(
          "div",
          { class: "row" },
          typeof bucket === "string" && button(`change-${escaped(bucket)}`, "Change", change),
          keys > 0 && !readOnly && button(`flush-${escaped(bucket)}`, "Flush …", flush, "danger"),
        ),
    ),
  );
}
