// The network matrix: which host reaches which, and how fast. Each row is what one host reports about its links.

import { byId, h, milliseconds, prose, show, sum } from "./dom.js";
import { byHost } from "./hosts.js";

const HOSTS_WITH_FIGURES_MAX = 12;
const LOSSY_PACKETS_MIN = 3; // As in `interface/reports/network.py`.
const LOSSY_SHARE_MIN = 0.02;
const FAR_MS = 5;
// For each kind of cell: its meaning, and its mark in a matrix that is too dense for figures.
const KINDS = {
  near: [`under ${FAR_MS} ms`, ""],
  far: [`${FAR_MS} ms or more`, "·"],
  lossy: ["loses packets", "~"],
  partly: ["some workers have no connection", "/"],
  "one-way": ["only the other direction works", "←"],
  cut: ["no connection", "×"],
  unknown: ["no report", ""],
};
let drawn = "";

export function drawNetwork({ members, network }) {
  const regionOf = ({ workers }) => workers[0].region ?? "";
  const hosts = byHost(members).sort((one, other) => regionOf(one).localeCompare(regionOf(other)));
  const rows = hosts.map((from) => hosts.map((to) => (from === to ? null : linkOf(from, to))));
  const now = JSON.stringify([hosts.map(({ name }) => name), rows, network.faults]);
  if (now === drawn) return;
  drawn = now;
  const isDense = hosts.length > HOSTS_WITH_FIGURES_MAX;
  const cell = (link, from, to) =>
    link
      ? h(
          "td",
          { title: `${from.name} to ${to.name}: ${link.text}`, data: { link: link.kind } },
          isDense ? KINDS[link.kind][1] : link.text,
        )
      : h("td");
  const label = (name) => h("span", { title: name }, name);
  byId("matrix").classList.toggle("dense", isDense);
  show(
    byId("matrix"),
    h(
      "thead",
      {},
      h(
        "tr",
        {},
        h("td", {}, !isDense && "from ↓ to →"),
        hosts.map(({ name }) => h("th", { scope: "col" }, label(name))),
      ),
    ),
    h(
      "tbody",
      {},
      hosts.map((from, row) =>
        h(
          "tr",
          {},
          h("th", { scope: "row" }, label(from.name)),
          rows[row].map((link, column) => cell(link, from, hosts[column])),
        ),
      ),
    ),
  );
  const used = new Set(rows.flat().map((link) => link?.kind));
  show(
    byId("matrix-legend"),
    Object.entries(KINDS).map(
      ([kind, [meaning, mark]]) =>
        used.has(kind) && h("li", {}, h("span", { data: { link: kind } }, isDense && mark), meaning),
    ),
  );
  show(
    byId("network-faults"),
    network.faults.map(({ text, advice, isRequested }) =>
      h(
        "li",
        { class: "state", data: { level: isRequested ? "info" : "warning" } },
        text,
        " ",
        h("span", { class: "note" }, prose(advice)),
      ),
    ),
  );
}

/** `{kind, text}` for the connections from the workers of one host to those of another. */
function linkOf(from, to) {
  const links = from.workers
    .filter(({ report }) => report.connected_to)
    .flatMap(({ report }) =>
      to.workers.map(({ name }) => ({
        isConnected: report.connected_to.includes(name),
        // Only Linux reports round trips, and an earlier release does not. The latency of requests comes closest.
        round_trip_ms: report.peers?.[name]?.latency_ms,
        ...report.network?.[name],
      })),
    );
  if (!links.length) return { kind: "unknown", text: "–" };
  const [sent, lost] = ["sent", "lost"].map((field) => sum(links.map((one) => one[field] ?? 0)));
  if (lost >= LOSSY_PACKETS_MIN && lost >= LOSSY_SHARE_MIN * sent)
    return { kind: "lossy", text: `${Math.round((100 * lost) / Math.max(sent, lost))} % lost` };
  const connected = links.filter((one) => one.isConnected);
  if (!connected.length && links.some((one) => one.sign === "calling")) return { kind: "one-way", text: "one-way" };
  if (!connected.length)
    return { kind: "cut", text: links.every((one) => one.sign === "refused") ? "not running" : "no link" };
  if (connected.length < links.length) return { kind: "partly", text: `${connected.length} of ${links.length}` };
  const slowestMs = Math.max(...connected.map((one) => one.round_trip_ms ?? 0));
  const text = !slowestMs ? "connected" : slowestMs < 0.1 ? "<0.1 ms" : milliseconds(slowestMs);
  return { kind: slowestMs < FAR_MS ? "near" : "far", text };
}
