// Hints by replica, and how far replicas have been compared.

import { byId, counted, duration, h, number, show, size, sum } from "./dom.js";
import { byHost } from "./hosts.js";

export function drawHealing(members) {
  const hosts = byHost(members);
  const hostOf = new Map(hosts.flatMap(({ name, workers }) => workers.map((one) => [one.name, name])));
  const homes = new Map();
  for (const { report } of members) {
    for (const [replica, kept] of Object.entries(report.hints?.homes || {})) {
      const home = hostOf.get(replica) ?? replica;
      const total = homes.get(home) || { hints: 0, bytes: 0 };
      homes.set(home, { hints: total.hints + kept.hints, bytes: total.bytes + kept.bytes });
    }
  }
  const counts = [...homes.values()].map((home) => home.hints);
  byId("hints-total").textContent = number(sum(counts));
  const most = Math.max(1, ...counts);
  show(
    byId("hints"),
    [...homes]
      .sort()
      .map(([home, kept]) =>
        bar(`for ${home}`, kept.hints, most, `${counted(kept.hints, "hint")}, ${size(kept.bytes)}`),
      ),
  );
  const reports = members.filter((member) => member.report.anti_entropy);
  show(byId("healing"), hosts.map(compared));
  const count = (event) => sum(reports.map(({ report }) => report.counters[event] || 0));
  const facts = [
    ["replicas read-repaired", count("read_repairs")],
    ["records repaired by exchanges", count("records_received_in_repair")],
    ["hints delivered", count("hints_delivered")],
    ["writes redirected to fallbacks", count("writes_to_fallbacks")],
    ["reads hedged", count("reads_hedged")],
  ];
  show(
    byId("healing-figures"),
    facts.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, number(value)))),
  );
}

function compared({ name, workers }) {
  const reports = workers.flatMap(({ report }) => report.anti_entropy ?? []);
  if (!reports.length) return null;
  const total = (field) => sum(reports.map((one) => one[field]));
  const agesS = reports.filter((one) => one.partitions).map((one) => one.all_compared_within_s);
  const text =
    !agesS.length || agesS.includes(null)
      ? `${total("compared")} of ${total("partitions")} compared`
      : `all partitions compared in the last ${duration(Math.max(...agesS))}`;
  const peer = workers.length === 1 && reports[0].running_with;
  return bar(name, total("compared"), total("partitions"), peer ? `${text}, now with ${peer}` : text);
}

const bar = (name, value, most, text) =>
  h(
    "li",
    {},
    h("span", {}, name),
    h("progress", { max: Math.max(1, most), value, "aria-label": `${name}: ${text}` }),
    h("span", {}, text),
  );
