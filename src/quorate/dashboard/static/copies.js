// Every copy of one key (/v1/where): a card for each node, with its values, its clock and its hints.

import { byId, clock, counted, h, show, size } from "./dom.js";
import { shown } from "./names.js";
import { hueOf } from "./ring.js";

const POLL_MS = 1000;
const POLLED_BYTES_PER_MS = 1000;
const STATES = {
  absent: "holds nothing",
  "no answer": "does not answer",
  "being filled": "copying from other replicas",
};
const drawn = new Map();

/** Draw `place` in the element `id`. The nodes in `order` come first, and are shown even if they hold nothing. */
export function drawCopies(id, place, order = []) {
  const names = [...new Set(order.concat([...place.replicas, ...place.hints].map(({ node }) => node)))];
  const now = JSON.stringify([place, names, names.map(hueOf)]);
  if (drawn.get(id) === now) return;
  drawn.set(id, now);
  // A node that does not answer may be on any side, so it stays with the first.
  const sideOf = (name) =>
    Math.max(
      0,
      place.sides.findIndex((side) => side.includes(name)),
    );
  const sides = place.sides.map((_, at) => names.filter((name) => sideOf(name) === at)).filter((side) => side.length);
  show(
    byId(id),
    sides.map((side, at) => [
      at > 0 && h("div", { class: "cut" }, h("span", {}, "network cut")),
      h(
        "ul",
        { class: `side of${Math.min(side.length, 4)}` },
        side.map((name) => card(name, place)),
      ),
    ]),
  );
}

/** How long to wait before the next look. The nodes send whole records to each other, so large ones are read rarely. */
export function pauseAfter(place) {
  const bytes = [...place.replicas, ...place.hints].reduce((total, one) => total + (one.record_bytes ?? 0), 0);
  return Math.max(POLL_MS, bytes / POLLED_BYTES_PER_MS);
}

function card(name, place) {
  const replica = place.replicas.find(({ node }) => node === name);
  const hints = place.hints.filter(({ node }) => node === name);
  const values = replica?.siblings?.filter((one) => one.preview !== null).length;
  const role = replica ? "replica" : "fallback";
  const state = replica?.state ?? (hints.length ? "holds" : "absent");
  return h(
    "li",
    { class: `copy ${hueOf(name)}`, data: { node: name, role, holds: state } },
    h(
      "div",
      { class: "bar" },
      h("span", { class: "name" }, name),
      h("span", { class: "note" }, role, replica?.region && ` in ${replica.region}`),
    ),
    state !== "holds" && h("p", { class: "note" }, STATES[state] ?? state),
    values > 1 && h("p", { class: "for" }, `${values} siblings`),
    replica?.digest && h("div", { class: "record" }, record(replica)),
    replica?.lacks?.length > 0 &&
      h("p", { class: "lacks" }, "lacks ", h("span", { class: "mono" }, replica.lacks.join(" "))),
    alike(hints).map(([targets, hint]) =>
      h(
        "div",
        { class: "hint" },
        h("p", { class: "for" }, `${targets.length > 1 ? "hints" : "hint"} for ${targets.join(", ")}`),
        record(hint),
      ),
    ),
  );
}

/** `[replicas, hint]` for each group of hints with the same record. */
function alike(hints) {
  const digests = [...new Set(hints.map((one) => one.digest))];
  const groups = digests.map((digest) => hints.filter((one) => one.digest === digest));
  return groups.map((group) => [group.map((one) => one.for).sort(), group[0]]);
}

function record({ siblings, cells, short_clock: shortClock, digest }) {
  return [
    siblings.map((one) =>
      h(
        "p",
        { class: "version", title: `Written through ${one.writer} at ${clock(one.unix_ms)}, ${size(one.value_bytes)}` },
        one.preview === null ? h("i", {}, one.tombstone ? "tombstone" : "expired") : h("bdi", {}, shown(one.preview)),
        h("span", { class: `dot ${hueOf(one.writer)}` }, `@${one.short_dot}`),
      ),
    ),
    cells.map((one) =>
      h(
        "p",
        { class: "version", title: `Last written at ${clock(one.unix_ms)}` },
        h("bdi", {}, one.preview ? shown(one.preview) : counted(one.count, "element")),
        h("i", {}, one.type),
      ),
    ),
    h("p", { class: "clock", title: `digest ${digest}` }, "clock ", h("span", { class: "mono" }, shortClock)),
  ];
}
