// Usage, hot keys, large keys and slow commands, as `quorate top` shows them.

import { get } from "./api.js";
import { badge, byId, clock, h, milliseconds, rate, size, table } from "./dom.js";
import { bytesOf, isTable, itemKeyOf, linkTo, nameOf, shown } from "./names.js";
import { drawBucketUsage, drawUserUsage } from "./usage.js";

const EVERY_MS = 2000;
const FULL_BAR_PER_S_MIN = 100; // Otherwise the hottest key of an idle cluster would look busy.
const CLIENTS_SHOWN = 3;
const PART_SHOWN_MIN = 0.02; // Of a command's duration.
let askedMs = -Infinity;

export async function drawActivity() {
  if (performance.now() - askedMs < EVERY_MS) return;
  const {
    hot_keys: hot,
    large_keys: large,
    slow_commands: slow,
    searched,
    missing,
    buckets,
    users,
  } = await get("/v1/cluster/top");
  askedMs = performance.now();
  drawBucketUsage(byId("bucket-usage"), buckets);
  drawUserUsage(byId("user-usage"), users);
  const total = (one) => one.reads_per_s + one.writes_per_s;
  table(
    byId("hot-keys"),
    ["bucket", "key and its busiest clients", "reads/s", "writes/s", ""],
    hot.map((one) =>
      h(
        "tr",
        {},
        keyCells("hot", one, one.clients.slice(0, CLIENTS_SHOWN).map(clientLine)),
        h("td", {}, rate(one.reads_per_s)),
        h("td", {}, rate(one.writes_per_s)),
        meter(total(one), Math.max(FULL_BAR_PER_S_MIN, total(hot[0]))),
      ),
    ),
    "No key stands out.",
  );
  table(
    byId("large-keys"),
    ["bucket", "key", "type", "size", ""],
    large.map((one) =>
      h(
        "tr",
        {},
        keyCells("large", one),
        h("td", {}, badge(one.type)),
        h("td", {}, size(one.size_bytes)),
        meter(one.size_bytes, large[0].size_bytes),
      ),
    ),
    searched < 1 ? "Searching …" : "There are no keys.",
  );
  table(
    byId("slow-commands"),
    ["duration", "time", "node", "client", "time spent", "command"],
    slow.map((one) =>
      h(
        "tr",
        {},
        h("th", { scope: "row" }, milliseconds(one.duration_ms)),
        h("td", {}, clock(one.unix_ms)),
        h("td", {}, one.node),
        h("td", {}, one.client_name && h("div", { class: "text" }, shown(one.client_name)), one.client),
        h("td", {}, partLines(one)),
        h("td", { class: "text wide mono" }, one.command.map(shown).join(" ")),
      ),
    ),
    "No command was slow.",
  );
  byId("top-note").textContent = [
    searched < 1 && `The search for large keys has covered ${Math.floor(100 * searched)} % of the data.`,
    missing.length && `Not included: ${missing.join(", ")}.`,
  ]
    .filter(Boolean)
    .join(" ");
}

function keyCells(list, { bucket, key_base64: base64 }, below = []) {
  const key = nameOf(bytesOf({ base64 }));
  const href = linkTo(bucket, key);
  const text = isTable(bucket) ? itemKeyOf(key) : shown(key);
  return [
    h("td", {}, bucket),
    h(
      "th",
      { scope: "row", class: "clip" },
      h("a", { href, id: list + href, class: "mono", title: text }, text || "(empty)"),
      below,
    ),
  ];
}

function clientLine({ name, address, user, requests_per_s: perS }) {
  const who = [shown(name), address].filter(Boolean).join(" at ");
  return h("div", { class: "note text" }, `${rate(perS)}/s from ${who}, user ${shown(user)}`);
}

/** The parts that matter, largest first. A node of release 0.17 reports none. */
function partLines({ parts, duration_ms: durationMs }) {
  if (!parts) return "–";
  return [
    ["queue", parts.queue_ms],
    ["disk", parts.disk_ms],
    [`other hosts (${parts.waited_for})`, parts.hosts_ms],
    ["own work", parts.work_ms],
  ]
    .filter(([, partMs]) => partMs > PART_SHOWN_MIN * durationMs)
    .sort((one, other) => other[1] - one[1])
    .map(([name, partMs]) => h("div", {}, `${milliseconds(partMs)} ${name}`));
}

const meter = (value, max) => h("td", {}, h("progress", { value, max: max || 1, "aria-hidden": "true" }));
