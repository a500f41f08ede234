// The table of hosts: the sums and worst values of their workers' reports, and their state as the serving node sees it.

import { byId, counted, duration, h, number, size, sum, table } from "./dom.js";
import { isTroubled } from "./health.js";
import { hostRows, hostState } from "./hosts.js";
import { regionCell, several } from "./regions.js";

const columns = (regions) => [
  "node",
  "state",
  "seen as",
  "address",
  ...(regions ? ["region"] : []),
  "host",
  "zone",
  "leads",
  "on disk",
  "live",
  "dead",
  "hints stored",
  "in flight",
  "disk free",
  "uptime",
];

export function drawNodes(cluster) {
  const self = cluster.members.find((member) => member.name === cluster.seen_by);
  const opinions = self?.report.peers || {};
  const regions = several(cluster.members);
  table(
    byId("nodes"),
    columns(regions),
    hostRows("nodes", cluster.members, {
      row: (heading, name, workers) => row(heading, name, workers, opinions, regions),
      isTroubled: (member) => isTroubled(cluster, member),
      redraw: () => drawNodes(cluster),
    }),
  );
}

function row(heading, name, workers, opinions, regions) {
  const [first] = workers;
  const reports = workers.map((one) => one.report);
  const state = hostState(reports.map((report) => report.state));
  const up = reports.filter((report) => report.state === "up").length;
  const seenStates = workers.flatMap((one) => opinions[one.name]?.state ?? []);
  const seen = seenStates.find((one) => one !== "up") ?? seenStates[0];
  const alike = seenStates.filter((one) => one === seen).length;
  const seenText = seen !== "up" && alike < workers.length ? `${alike} ${seen}` : seen;
  const values = (field) => reports.flatMap((report) => report[field] ?? []);
  const cell = (value) => h("td", {}, value || "–");
  const figure = (field, format) => cell(values(field).length && format(values(field)));
  const bytes = (field) => figure(field, (known) => (known.length < workers.length ? "≥ " : "") + size(sum(known)));
  return h(
    "tr",
    { id: `node-${name}`, data: { state } },
    heading,
    h("td", { class: "state" }, state, state === "degraded" && ` (${up} of ${workers.length} up)`),
    h("td", {}, seen ? h("span", { class: "state", data: { state: seen } }, seenText) : "itself"),
    cell(first.client_address + (workers.length > 1 ? " …" : "")),
    regionCell(first, regions),
    cell(first.host),
    cell(first.zone),
    cell(leadership(workers)),
    bytes("data_bytes"),
    bytes("live_bytes"),
    bytes("dead_bytes"),
    figure("hints", (kept) => number(sum(kept.flatMap(({ homes }) => Object.values(homes).map((one) => one.hints))))),
    figure("in_flight_requests", (counts) => `${sum(counts)} of ${sum(values("requests_in_flight_max"))}`),
    figure("disk_free_fraction", (fractions) => `${Math.round(100 * Math.min(...fractions))} %`),
    figure("uptime_s", (seconds) => duration(Math.min(...seconds))),
  );
}

/** How many replica groups these workers lead. If only one of several leads any, it is named. */
function leadership(workers) {
  const leaders = workers.filter(({ report }) => report.groups?.leading?.length);
  if (!leaders.length) return "";
  const groups = counted(sum(leaders.map(({ report }) => report.groups.leading.length)), "group");
  return leaders.length === 1 && workers.length > 1 ? `${groups} (${leaders[0].name})` : groups;
}
