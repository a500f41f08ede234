// The ring. Neighbouring partitions have different owners, so a drawing of each one is a blur. This one gives each host
// one arc for its share, and a strip below it shows a few partitions in their real order.

import { where } from "./api.js";
import { byId, h, number, s, say, show, sum } from "./dom.js";
import { byHost, hostState } from "./hosts.js";

const [CENTRE, INNER, OUTER, LABEL] = [170, 92, 120, 148];
const LABELS_MAX = 16;
const STRIP = 10;
const HUES = 8;
const places = new Map([["ring", null]]); // By the id of each drawing: the key's place (/v1/where) that it shows.
let ring = null;
let members = [];
let hosts = [];
let drawn = "";
let located = null; // {bucket, key} from the form, and the ring `version` for which its replicas are shown.

export function setUpRing() {
  byId("locate-form").addEventListener("submit", (event) => {
    event.preventDefault();
    locate(byId("locate-bucket").value, byId("locate-key").value);
  });
}

async function locate(bucket, key) {
  const own = { bucket, key, version: ring?.version };
  located = own;
  const place = await where(bucket, key).catch((error) => error);
  if (own !== located) return;
  if (place instanceof Error) {
    if (!place.status || place.status >= 500) own.version = null; // The next poll tries again.
    showPlace("ring", null);
    return say(byId("ring-note"), place.message, true);
  }
  showPlace("ring", place);
  const { preference_list: replicas, fallbacks } = place;
  say(byId("ring-note"), `Replicas: ${replicas.join(", ")}. Fallbacks: ${fallbacks.join(", ") || "none"}.`);
}

/** Take /v1/cluster/ring and /v1/cluster, and draw again if they have changed. */
export function followRing(newRing, cluster) {
  [ring, members] = [newRing, cluster.members];
  if (located && located.version !== ring.version) locate(located.bucket, located.key);
  hosts = byHost(members);
  if (hosts.length === 1) hosts = members.map((member) => ({ name: member.name, workers: [member] }));
  const now = JSON.stringify([
    ring.version,
    members.map((member) => [member.name, member.report.state, member.tokens]),
  ]);
  if (now === drawn) return;
  drawn = now;
  for (const [id, place] of places) drawRing(id, place);
}

export function showPlace(id, place) {
  const summary = (one) => JSON.stringify([one?.partition, one?.preference_list]);
  if (!places.has(id) || summary(places.get(id)) !== summary(place)) drawRing(id, place);
}

function drawRing(id, place) {
  places.set(id, place);
  if (!ring) return;
  const all = sum(members.map((member) => member.tokens));
  let from = 0;
  const parts = hosts.map((host, index) => {
    const share = tokensOf(host) / all;
    from += share;
    return part(host, index, from - share, from, place);
  });
  const label = place
    ? `Partition ${place.partition} is on ${place.preference_list.join(", ")}`
    : `Ring of ${ring.partitions} partitions`;
  const first = place?.partition ?? 0;
  show(
    byId(id),
    s(
      "svg",
      { viewBox: "0 0 340 340", role: "img", "aria-label": label },
      parts,
      s(
        "text",
        { x: CENTRE, y: CENTRE + (place ? 8 : -8), class: "large" },
        number(place?.partition ?? ring.partitions),
      ),
      s("text", { x: CENTRE, y: CENTRE + (place ? -15 : 15), class: "small" }, place ? "partition" : "partitions"),
    ),
    [ring.owners, ...Object.values(ring.further ?? {})].map((owners) => strip(owners, first, Boolean(place))),
    h("p", { class: "note" }, place ? "Who owns this partition, and the next ones" : "Who owns the first partitions"),
  );
}

/** The class that gives a node the colour of its arc. */
export const hueOf = (name) =>
  `hue${hosts.findIndex(({ workers }) => workers.some((one) => one.name === name)) % HUES}`;

function point(turn, radius) {
  const angle = 2 * Math.PI * turn - Math.PI / 2;
  return [CENTRE + radius * Math.cos(angle), CENTRE + radius * Math.sin(angle)].map((value) =>
    Number(value.toFixed(2)),
  );
}

const tokensOf = ({ workers }) => sum(workers.map((one) => one.tokens));

function part(host, index, from, to, place) {
  const names = host.workers.map((one) => one.name);
  const rank = (place?.preference_list.findIndex((name) => names.includes(name)) ?? -1) + 1;
  const state = hostState(host.workers.map((one) => one.report.state));
  const { region } = host.workers[0];
  const middle = (from + to) / 2;
  const [[x, y], [rankX, rankY], [hubX, hubY]] = [LABEL, INNER - 17, 44].map((radius) => point(middle, radius));
  const share = `${Math.round((100 * tokensOf(host)) / ring.partitions)} %`;
  const name = host.name.length > 10 ? `${host.name.slice(0, 4)}…${host.name.slice(-5)}` : host.name;
  return s(
    "g",
    {
      class: `hue${index % HUES}${["up", "degraded"].includes(state) ? "" : " absent"}${place && !rank ? " aside" : ""}`,
      data: { node: host.name, rank },
    },
    s("title", {}, `${host.name}: ${state}, owns ${share}${region ? ` in ${region}` : ""}`),
    to > from && s("path", { class: "arc", d: arc(from, to) }),
    (hosts.length <= LABELS_MAX || rank > 0) && [
      s("text", { x, y: y - 7 }, name),
      s("text", { x, y: y + 8, class: "small" }, state === "up" ? share : state === "degraded" ? state : "down"),
    ],
    rank > 0 && [
      s("line", { class: "spoke", x1: hubX, y1: hubY, x2: point(middle, INNER)[0], y2: point(middle, INNER)[1] }),
      s("circle", { class: "rank", cx: rankX, cy: rankY, r: 11 }),
      s("text", { x: rankX, y: rankY }, rank),
    ],
  );
}

function arc(from, to) {
  const gap = Math.min(0.004, (to - from) / 4);
  const [begin, end] = [from + gap, to - gap];
  const large = end - begin > 0.5 ? 1 : 0;
  return `M${point(begin, OUTER)}A${OUTER} ${OUTER} 0 ${large} 1 ${point(end, OUTER)}L${point(end, INNER)}A${INNER} ${INNER} 0 ${large} 0 ${point(begin, INNER)}Z`;
}

function strip(owners, first, marked) {
  return h(
    "ol",
    { class: "strip" },
    Array.from({ length: Math.min(STRIP, owners.length) }, (_, step) => {
      const partition = (first + step) % owners.length;
      const owner = members.find((member) => member.number === owners[partition]);
      const index = hosts.findIndex(({ workers }) => workers.includes(owner));
      return h(
        "li",
        { class: `hue${index % HUES}`, title: `partition ${partition}`, "aria-current": marked && !step && "true" },
        owner?.name,
      );
    }),
  );
}
