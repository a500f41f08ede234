// Who uses what: the sizes and traffic of buckets, and the traffic of users.

import { get } from "./api.js";
import { h, milliseconds, rate, size, table } from "./dom.js";
import { linkTo, shown } from "./names.js";

const EVERY_MS = 3000;
const NEARLY_FULL = 0.8;
const FINDINGS_MAX = 5;
const MAXMEMORY = ":maxmemory";
const OTHERS = ":others";
const GROUPS = new Map([
  [OTHERS, "other buckets"],
  [MAXMEMORY, "all under maxmemory"],
]);
let askedMs = -Infinity;
let latest = [];

/** The buckets of /v1/cluster/usage, a few seconds old at most. */
export async function recentUsage() {
  if (performance.now() - askedMs >= EVERY_MS) {
    latest = (await get("/v1/cluster/usage")).buckets;
    askedMs = performance.now();
  }
  return latest;
}

/** An exact size in its largest whole unit, as `max_size` accepts it. */
export function sizeSetting(bytes) {
  if (!bytes) return "";
  const units = { TiB: 2 ** 40, TB: 1e12, GiB: 2 ** 30, GB: 1e9, MiB: 2 ** 20, MB: 1e6, KB: 1e3, KiB: 1024, B: 1 };
  const [name, factor] = Object.entries(units).find(([, one]) => bytes % one === 0);
  return `${bytes / factor}${name}`;
}

const used = (one) => (one.max_size ? one.live_bytes / one.max_size : 0);
const share = (one) => `${Math.round(100 * used(one))} % of ${sizeSetting(one.max_size)}`;
const cell = (value, format) => h("td", {}, value ? format(value) : "–");
const sizeCell = (bytes) => h("td", {}, bytes === null ? "–" : size(bytes));

/** A full cache is normal, unless eviction cannot keep up. */
function levelOf(one) {
  const refuses = one.when_full !== "evict" || one.refusals_per_s > 0;
  if (!refuses || used(one) < NEARLY_FULL) return null;
  return used(one) >= 1 ? "error" : "warning";
}

export function limitCell(one) {
  if (!one.max_size || one.live_bytes === null) return cell(one.max_size, sizeSetting);
  return h(
    "td",
    { class: "limit", "data-level": levelOf(one) },
    h("progress", { value: used(one), max: 1, "aria-hidden": "true" }),
    share(one),
    one.when_full === "evict" && ", evicts",
  );
}

/** Lines for the health summary, about buckets that refuse writes or soon will. */
export function usageFindings(buckets) {
  return buckets
    .filter(levelOf)
    .slice(0, FINDINGS_MAX)
    .map((one) => {
      const subject = one.bucket === MAXMEMORY ? "`maxmemory`" : `Bucket \`${shown(one.bucket)}\``;
      const state = used(one) >= 1 ? "is full, and refuses writes" : "is nearly full";
      const writer = one.top_writer ? ` Its top writer is user \`${one.top_writer}\`.` : "";
      return {
        level: levelOf(one),
        text: `${subject} ${state}: ${share(one)}.${writer}`,
        advice: `Delete keys, or raise the limit ${one.bucket === MAXMEMORY ? "with `quorate maxmemory`" : "in the Buckets view"}.`,
      };
    });
}

export function drawBucketUsage(parent, buckets) {
  const name = (bucket) =>
    GROUPS.has(bucket)
      ? h("span", { class: "note" }, GROUPS.get(bucket))
      : h("a", { href: linkTo(bucket), id: parent.id + linkTo(bucket) }, shown(bucket));
  table(
    parent,
    ["bucket", "top writer", "limit", "live", "dead", "written/s", "writes/s", "reads/s", "evicted/s", "refused/s"],
    buckets.map((one) =>
      h(
        "tr",
        {},
        h("th", { scope: "row", class: "text" }, name(one.bucket)),
        cell(one.top_writer, shown),
        limitCell(one),
        sizeCell(one.live_bytes),
        sizeCell(one.dead_bytes),
        cell(one.written_bytes_per_s, size),
        [one.writes_per_s, one.reads_per_s, one.evictions_per_s, one.refusals_per_s].map((value) => cell(value, rate)),
      ),
    ),
    "No usage is recorded.",
  );
}

export function drawUserUsage(parent, users) {
  table(
    parent,
    ["user", "commands/s", "in/s", "out/s", "waited for busy nodes/s"],
    users.map((one) =>
      h(
        "tr",
        {},
        h("th", { scope: "row" }, one.user),
        cell(one.commands_per_s, rate),
        cell(one.received_bytes_per_s, size),
        cell(one.sent_bytes_per_s, size),
        cell(one.waited_ms_per_s, milliseconds),
      ),
    ),
    "No usage is recorded.",
  );
}
