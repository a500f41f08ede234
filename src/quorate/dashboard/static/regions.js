// Regions: which of their nodes are up, and how far each is behind the others. Nothing is shown where there is one.

import { byId, duration, h, number, table } from "./dom.js";

const WAITING_S = 5; // Writes that wait for longer are worth more than the usual delay.

/** Do the nodes have different regions? */
export const several = (members) => new Set(members.map((member) => member.region ?? "")).size > 1;

/** A cell for the region of `member`, or none. */
export const regionCell = (member, shown) => (shown ? [h("td", {}, member.region || "–")] : []);

export function drawRegions(regions = []) {
  byId("regions-card").hidden = !regions.length;
  const columns = ["region", "nodes up", ...regions.map(({ region }) => `behind ${region || "–"}`)];
  table(
    byId("regions"),
    columns,
    regions.map((found) =>
      h(
        "tr",
        { id: `region-${found.region}` },
        h("th", { scope: "row" }, found.region || "–", found.deciding ? " (deciding)" : ""),
        h("td", {}, `${found.up} of ${found.nodes}`),
        regions.map((other) => h("td", {}, behind(found.behind[other.region]))),
      ),
    ),
  );
}

function behind(found) {
  if (!found) return "–";
  if (found.hints && found.hints_s >= WAITING_S)
    return `${duration(found.hints_s)}: ${number(found.hints)} writes wait`;
  if (found.delay_ms === null) return "not measured";
  return found.delay_ms < 1000
    ? `${found.delay_ms.toFixed(found.delay_ms < 10 ? 1 : 0)} ms`
    : `${(found.delay_ms / 1000).toFixed(1)} s`;
}
