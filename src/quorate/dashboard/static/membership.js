// Who belongs to the cluster. Every change is planned first, shown, and done only when it is confirmed.

import { get, send } from "./api.js";
import { perform } from "./confirm.js";
import { byId, counted, fact, h, number, prose, show, size, sum, table } from "./dom.js";
import { byHost, hostRows, hostState, namesText } from "./hosts.js";
import { regionCell, several } from "./regions.js";
import { jobTable } from "./tasks.js";

const PATH = "/v1/cluster/";
const STAGES = {
  connect: "New members are connecting.",
  "read old": "Data is being copied to the new replicas.",
  "read new": "The data is copied, and reads are moving to the new replicas.",
};
const FLAG_LABELS = {
  stopped: "It has stopped for good. Do not wait for it, and give up the writes that only it holds.",
  delete_buckets: "Delete all keys of the affected buckets for good, to restore them from a backup.",
  accept_partial_transactions: "Accept partial transactions, and keep the keys as they are.",
};
let drawn = "";

/** Show the plan for `kind` with `change`, and start it if it is confirmed. */
const propose = (question, kind, change) =>
  perform(byId("membership-result"), {
    preview: (flags) => send("POST", PATH + kind, { ...change, ...flags }),
    commit: ({ id, warnings }, flags) => send("POST", PATH + kind, { ...change, ...flags, commit: id, warnings }),
    question,
    action: kind === "abort" ? "Abort the change" : "Start",
    details: movesOf,
    flagLabels: FLAG_LABELS,
    check: "See “Change in progress”.",
    done: () => (kind === "abort" ? "The change is aborted." : "The change has begun."),
  });

function movesOf(plan) {
  if (plan.partitions_moved === undefined) return [];
  const copied = plan.bytes_unknown ? "of unknown size" : `about ${size(plan.bytes)}`;
  const flows = [...flowsByHost(plan)].map(([ends, count]) => h("li", {}, `${ends}: ${counted(count, "partition")}`));
  return [
    h(
      "dl",
      { class: "facts" },
      fact(
        "partitions that get another owner",
        `${number(plan.partitions_moved)} (at least ${number(plan.fewest_moves)} must)`,
      ),
      fact("copies to make", `${number(plan.copies)}, ${copied}`),
    ),
    h("ul", {}, flows),
  ];
}

/** The number of partitions that move, by "from → to". */
function flowsByHost({ members = [], flows = [] }) {
  const hosts = byHost(members);
  const hostOf = (name) => hosts.find(({ workers }) => workers.some((one) => one.name === name))?.name ?? name;
  const counts = new Map();
  for (const { from, to, partitions } of flows) {
    const ends = `${hostOf(from)} → ${hostOf(to)}`;
    counts.set(ends, (counts.get(ends) ?? 0) + partitions);
  }
  return counts;
}

/** Draw members and candidates, unless nothing has changed: what somebody has typed or focused stays. */
export function drawMembers({ members, candidates }, cluster, plan, { defaults, buckets }) {
  const { partitions } = cluster;
  const running = cluster.members.filter(({ report }) => report.state === "up").map(({ name }) => name);
  const n = Math.max(defaults.n, ...buckets.map(({ properties }) => properties.n));
  const now = JSON.stringify([
    plan,
    n,
    running,
    members.map((member) => [member.name, member.state, member.side, member.weight, member.owns, member.reason]),
    candidates.map((candidate) => candidate.name),
  ]);
  if (now === drawn) return;
  drawn = now;
  const regions = several([...members, ...candidates]);
  const needed = byHost(members).some(({ workers }) => !canLeave(workers, members, n));
  byId("membership-note").textContent = plan
    ? "Members can change again when the change in progress has ended."
    : needed
      ? `n=${n} needs these nodes and hosts. Add a node before you remove one.`
      : "";
  const columns = [
    "node",
    "state",
    "why",
    ...(regions ? ["region"] : []),
    "host",
    "zone",
    "weight",
    "ring share",
    "actions",
  ];
  const newHosts = byHost(candidates);
  const row = (heading, name, workers) => {
    const [first] = workers;
    const distinct = (field) => [...new Set(workers.map((one) => one[field]))].filter(Boolean);
    const state = hostState(distinct("state"));
    const label = state === "down" && workers.every((one) => running.includes(one.name)) ? "unreachable" : state;
    return h(
      "tr",
      { id: `member-${name}`, data: { state } },
      heading,
      h("td", { class: "state" }, [label, ...distinct("side").filter((side) => side !== "stays")].join(", ")),
      h("td", { class: "text" }, distinct("reason").join("; ") || "–"),
      regionCell(first, regions),
      h("td", {}, first.host || "–"),
      h("td", {}, first.zone || "–"),
      h("td", {}, distinct("weight").join(", ")),
      h("td", {}, `${((100 * sum(workers.map((one) => one.owns))) / partitions).toFixed(1)} %`),
      h("td", {}, !plan && actions({ name, weight: first.weight }, newHosts, canLeave(workers, members, n))),
    );
  };
  const isTroubled = (member) => member.state !== "up" || member.side !== "stays";
  const redraw = () => table(byId("members"), columns, hostRows("members", members, { row, isTroubled, redraw }));
  redraw();
  const waiting = [...new Set(candidates.map((candidate) => candidate.region).filter((region) => region && !plan))];
  show(
    byId("candidates"),
    candidates.length
      ? [
          ...newHosts.map(({ name, workers: [candidate] }) =>
            h(
              "li",
              {},
              h("span", { class: "name" }, name),
              `${candidate.region || ""} ${candidate.host || ""} ${candidate.client_address || ""}`,
              !plan && button("Join …", `join-${name}`, () => propose(`Let ${name} join?`, "join", { node: name })),
            ),
          ),
          ...waiting.map((region) =>
            h(
              "li",
              {},
              button(`Join all in ${region} …`, `join-region-${region}`, () =>
                propose(`Let all in ${region} join?`, "join", { region }),
              ),
            ),
          ),
        ]
      : h(
          "li",
          { class: "note" },
          prose(
            "No node is waiting to join. Start one with `quorate start --name NAME --data DIR --cluster FILE --join HOST:PEERPORT`.",
          ),
        ),
  );
}

const button = (text, id, click) => h("button", { type: "button", class: "quiet", id, on: { click } }, text);

/** False if the region of the `leaving` members would have too few nodes or hosts for `n` replicas. A region's only host takes the region with it. */
function canLeave(leaving, members, n) {
  const before = members.filter((one) => one.region === leaving[0].region);
  const after = before.filter((one) => !leaving.includes(one));
  const hosts = (some) => Math.min(n, new Set(some.map((one) => one.host)).size);
  return after.length ? after.length >= n && hosts(after) === hosts(before) : members.length > leaving.length;
}

function actions(member, candidates, mayLeave) {
  const weight = h("input", {
    type: "number",
    min: 1,
    max: 1000,
    value: member.weight,
    id: `weight-of-${member.name}`,
    "aria-label": `Weight of ${member.name}`,
  });
  const row = [
    mayLeave &&
      button("Leave …", `leave-${member.name}`, () =>
        propose(`Remove ${member.name}?`, "leave", { node: member.name }),
      ),
    weight,
    button("Set weight …", `weigh-${member.name}`, () =>
      propose(`Change the weight of ${member.name} to ${weight.value}?`, "weight", {
        node: member.name,
        weight: Number(weight.value),
      }),
    ),
  ];
  if (candidates.length) {
    const by = h(
      "select",
      { id: `by-${member.name}`, "aria-label": `Replacement for ${member.name}` },
      candidates.map((candidate) => h("option", {}, candidate.name)),
    );
    row.push(
      by,
      button("Replace …", `replace-${member.name}`, () =>
        propose(`Replace ${member.name} with ${by.value}?`, "replace", { node: member.name, by: by.value }),
      ),
    );
  }
  return h("div", { class: "row" }, row);
}

export function drawTransfer(transfers, members) {
  if (!transfers.plan) {
    show(byId("transfer"), h("p", { class: "note" }, "None."));
    return;
  }
  const who = [
    ["joins", transfers.joining],
    ["leaves", transfers.leaving],
  ]
    .filter(([, names]) => names?.length)
    .map(([verb, names]) => `${namesText(members, names)} ${verb}`);
  show(
    byId("transfer"),
    h(
      "p",
      {},
      `${who.join("; ") || (transfers.buckets?.length ? "The replicas or quorums of buckets change" : "Weights, hosts or zones change")}. ${STAGES[transfers.stage]}`,
    ),
    transfers.jobs?.length > 0 && h("div", { class: "scroll" }, jobTable(h("table"), transfers.jobs)),
    h(
      "ul",
      { class: "note" },
      [...(transfers.blocked || []), ...(transfers.waiting || [])].map((text) => h("li", {}, text)),
    ),
    transfers.stage !== "read new" &&
      button("Abort …", "abort", () => propose("Abort the change in progress?", "abort", {})),
  );
}

export const members = () => get(`${PATH}members`);
