// Links: the writes that wait for another region, or for a node behind a slow connection.

import { byId, duration, h, number, size, table } from "./dom.js";

export function drawLinks(links = []) {
  byId("links-card").hidden = !links.length;
  table(byId("links"), ["link", "backlog", "writes", "oldest", "rate", "catches up"], links.map(row));
}

function row(link) {
  const name = link.between_regions ? `${link.source || "–"} to ${link.target || "–"}` : `to ${link.target}`;
  const oldest = link.lag_s >= 1 ? duration(link.lag_s) : "–";
  const backlog = (link.sends_collections ? "over " : "") + size(link.bytes);
  const cells = [backlog, number(link.writes), oldest, `${size(link.bytes_per_s)}/s`, outlook(link)];
  return h("tr", {}, h("th", { scope: "row" }, name), ...cells.map((text) => h("td", {}, text)));
}

function outlook(link) {
  if (!link.connected) return "no connection";
  if (link.needs_repair) return "after repair";
  if (link.sends_collections) return "after large collections";
  if (link.catch_up_s === null) return "not at this rate";
  return link.catch_up_s ? `in ${duration(link.catch_up_s)}` : "up to date";
}
