// The summary at the top of the overview: is the data safe, and what should the operator do?

import { byId, counted, duration, h, prose, show, sum } from "./dom.js";
import { byHost, namesText } from "./hosts.js";
import { isOverloaded, overloadFindings } from "./overload.js";
import { recoveryFindings } from "./recovery.js";
import { usageFindings } from "./usage.js";

const DISK_LOW = 0.1;
const REGION_LATE_S = 30;
const COMPARISON_LATE_S = 3600;
const BACKLOG_SHOWN_MIN = 1000;
const BACKUP_LATE_S = 26 * 3600;
const LINK_FAULTS = {
  partition: "the network is split",
  "one-way": "a link works in only one direction",
  cut: "a link is cut",
  lossy: "the network loses packets",
  rejected: "some nodes reject each other",
};
// Such a node may still serve some requests, as one with a full disk serves reads.
const UNWELL_NODES = "The network works, but too many nodes have problems of their own.";
let drawn = "";

const names = (members) => members.map((member) => member.name);

/** When the last good backup began, in Unix seconds, or 0 if none is recorded. */
export const lastBackupS = ({ members }) => Math.max(...members.map((member) => member.report.last_backup_s ?? 0));

/** `{level, title, text, findings}` from /v1/cluster, /v1/cluster/transfers and /v1/buckets. `isLocal` is true under `quorate up`. `usage` has the buckets of /v1/cluster/usage. */
export function judge(cluster, transfers, { defaults }, isLocal, usage = []) {
  const { members } = cluster;
  const { faults = [], sides = [] } = cluster.network ?? {};
  const down = members.filter((member) => member.report.state !== "up");
  // One machine is the purpose of `quorate up`, so there it is a note and no warning. Its nodes with workers have host
  // names of their own, so only the addresses show that they share a machine.
  const isTrial = isLocal && new Set(members.map((member) => member.peer_address.replace(/:\d+$/, ""))).size === 1;
  const warnings = (cluster.warnings ?? []).filter(({ refused }) => refused || !isTrial);
  const findings = [
    ...ofNetwork(members, faults, sides),
    ...overloadFindings(members),
    ...byHost(members).flatMap((host) => ofHost(cluster, host)),
    ...recoveryFindings(cluster),
    ...ofCluster({ ...cluster, warnings }, transfers),
    ...usageFindings(usage),
  ];
  findings.sort((one, other) => (other.level === "error") - (one.level === "error"));
  if (isTrial)
    findings.push({
      level: "info",
      text: "This cluster runs on one machine.",
      advice: "That suits development. In production, use three hosts, so that data survives the loss of one.",
    });
  else if (!lastBackupS(cluster))
    findings.push({
      level: "info",
      text: "The cluster has never had a good backup.",
      advice: "Schedule `quorate backup`.",
    });
  const effects = sides[0]?.effects ?? [];
  if (down.length || faults.length) {
    const isRequested = areAllRequested(members, faults);
    const state = isRequested ? requestedText(members, faults) : faultText(members, down, faults);
    const fails = effects.some(({ kind }) => kind === "fails");
    return {
      level: fails ? "error" : (findings.map((one) => one.level).find(isAlarm) ?? (isRequested ? "info" : "warning")),
      title: fails
        ? `Some requests can fail: ${state}`
        : sides.length > 1 || effects.some(({ kind }) => kind === "stale")
          ? state[0].toUpperCase() + state.slice(1)
          : `Your data is available, but ${state}`,
      text: sides.length > 1 ? "" : fails && !faults.length ? UNWELL_NODES : effectsText(effects),
      findings,
    };
  }
  if (findings.some((one) => one.level === "error"))
    return { level: "error", title: "The cluster needs you now", text: "", findings };
  if (members.some(isOverloaded))
    return {
      level: "warning",
      title: `All nodes are up, but ${members.every(isOverloaded) ? "the cluster" : "part of the cluster"} is overloaded`,
      text: "",
      findings,
    };
  if (findings.some((one) => one.level === "warning"))
    return { level: "warning", title: "All nodes are up, but something needs attention", text: "", findings };
  const text = `${members.length === 1 ? "The node is" : `All ${sizeText(members)} are`} up. By default each key has ${counted(defaults.n, "replica")}, and a write waits for ${defaults.w}.`;
  if (isTrial) return { level: "good", title: "The cluster is healthy", text, findings };
  if (defaults.n === 1)
    return {
      level: "warning",
      title: "Your data has only one copy",
      text: `${text} Add nodes, or back up regularly.`,
      findings,
    };
  return {
    level: "good",
    title: "Your data is safe",
    text: findings.length ? text : `${text} There is nothing to do.`,
    findings,
  };
}

/** Such as "3 nodes", or "24 workers on 3 hosts". */
function sizeText(members) {
  const hosts = byHost(members).length;
  return hosts < members.length ? `${members.length} workers on ${counted(hosts, "host")}` : counted(hosts, "node");
}

const effectsText = (effects) => effects.map(({ text }) => text).join(" ");

const isAlarm = (level) => level === "error" || level === "warning";

/** True if requested faults (`experiments.js`) account for all faults, and for every node that is not up. */
const areAllRequested = (members, faults) =>
  faults.every(({ isRequested }) => isRequested) &&
  members.every(({ name, report }) => report.state === "up" || faults.some(({ nodes }) => nodes.includes(name)));

function requestedText(members, faults) {
  const nodesOf = (some) => members.filter(({ name }) => some.some(({ nodes }) => nodes.includes(name)));
  const lasting = faults.filter(({ kind }) => kind !== "returning");
  if (!lasting.length) return downText(members, nodesOf(faults), ["is not ready yet", "are not ready yet"]);
  if (lasting.some(({ kind }) => kind === "partition")) return `${LINK_FAULTS.partition} on purpose`;
  return `${downText(members, nodesOf(lasting), ["is down", "are down"])} on purpose`;
}

/** The main fault, in a few words. Only a node that is known not to work is called down. */
function faultText(members, down, faults) {
  const ofLinks = faults.find(({ kind }) => kind in LINK_FAULTS);
  if (ofLinks) return LINK_FAULTS[ofLinks.kind];
  const isUnsure = faults.some(({ kind }) => kind === "silent");
  return downText(members, down, isUnsure ? ["does not answer", "do not answer"] : ["is down", "are down"]);
}

/** Counts hosts if only whole ones are down, and otherwise workers. */
function downText(members, down, [singular, plural]) {
  const text = (count, all, noun) => `${count} of ${counted(all, noun)} ${count === 1 ? singular : plural}`;
  const hosts = byHost(members);
  if (hosts.length === members.length) return text(down.length, members.length, "node");
  const lost = hosts.filter(({ workers }) => workers.every((one) => down.includes(one)));
  const areWhole = sum(lost.map(({ workers }) => workers.length)) === down.length;
  return areWhole ? text(lost.length, hosts.length, "host") : text(down.length, members.length, "worker");
}

export const isTroubled = (cluster, member) =>
  member.report.state !== "up" ||
  isOverloaded(member) ||
  ofHost(cluster, { name: member.name, workers: [member] }).length > 0;

function ofNetwork(members, faults, sides) {
  const found = faults.map(({ text, advice, isRequested }) => ({
    level: isRequested ? "info" : "warning",
    text,
    advice,
  }));
  for (const { nodes, effects } of sides.length > 1 ? sides : [])
    found.push({ level: "info", text: `On ${namesText(members, nodes)}:`, advice: effectsText(effects) });
  return found;
}

/** A finding about all workers of a host, such as a full disk, names only the host. */
function ofHost(cluster, { name, workers }) {
  const asHost = workers.map((worker) => ofNode(cluster, worker, name));
  const isShared = ({ text }) => asHost.every((findings) => findings.some((one) => one.text === text));
  const found = [
    ...asHost[0].filter(isShared),
    ...workers.flatMap((one, index) => ofNode(cluster, one, one.name).filter((_, at) => !isShared(asHost[index][at]))),
  ];
  const singleCopies = sum(workers.map(({ report }) => report.single_copy_writes ?? 0));
  if (singleCopies)
    found.push({
      // Without a real fault, the writes are part of an experiment, or are being delivered.
      level: cluster.network?.faults.some(({ isRequested }) => !isRequested) ? "warning" : "info",
      text: `${name} has the only copy of ${counted(singleCopies, "write")}.`,
      advice: "Keep its disk until it reaches another host.",
    });
  const filling = workers.filter(({ report }) => report.partitions_being_filled);
  if (filling.length) {
    const partitions = counted(sum(filling.map(({ report }) => report.partitions_being_filled)), "partition");
    const awaited = filling.flatMap(({ report }) => report.filling_waits_for ?? []);
    found.push({
      level: "info",
      text: `${filling.length > 1 ? name : filling[0].name} is bootstrapping ${partitions}.`,
      advice: awaited.length ? `It waits for ${namesText(cluster.members, awaited)}.` : "",
    });
  }
  return found;
}

/** How grave the `reason` in a node's report is. */
function sicknessLevel(report) {
  if (report.state === "fenced" || ["hung", "unreadable", "unwritable"].includes(report.disk_state)) return "error";
  return report.is_far && report.state === "up" ? "info" : "warning";
}

/** The findings about `member`, which call it `name`. */
function ofNode(cluster, member, name) {
  const found = [];
  const add = (level, text, advice = "") => found.push({ level, text, advice });
  const { report } = member;
  const opinion = cluster.members.find((one) => one.name === cluster.seen_by)?.report.peers?.[member.name];
  const faults = cluster.network?.faults.filter(({ nodes }) => nodes.includes(member.name)) ?? [];
  const isExplained = faults.length > 0;
  const isRequested = faults.some((fault) => fault.isRequested);
  if (report.reason && report.state !== "unreachable" && (!isRequested || report.state === "fenced"))
    add(sicknessLevel(report), `${name} is ${report.state}: ${report.reason}.`, "Read its log.");
  const unready = report.not_ready_because;
  // A bootstrap has its own finding, for the whole host.
  if (unready && !isExplained && !report.reason?.includes(unready) && !report.partitions_being_filled)
    add("warning", `${name} is not ready: ${unready}.`);
  if (report.cannot_vote_because && !isRequested) add("warning", `${name} cannot vote: ${report.cannot_vote_because}.`);
  if (report.state === "up" && opinion && opinion.state !== "up" && !isExplained)
    add("info", `${cluster.seen_by} sees ${name} as ${opinion.state}: ${opinion.reason}.`);
  if (report.partial_transactions) add("error", `${name}: ${report.partial_transactions}.`);
  if (report.certificate_fault) add("warning", `TLS clients refuse ${name}: ${report.certificate_fault}.`);
  if (report.admin_port_fault)
    add("warning", `An admin port of ${name} is closed, so health checks there fail: ${report.admin_port_fault}.`);
  if (report.store_damage) add("warning", `${name}: ${report.store_damage}`);
  const damaged = report.trees?.damaged_records;
  if (damaged) add("warning", `${name} has ${counted(damaged, "damaged record")}.`, "Run `quorate repair`.");
  const comparedS = report.anti_entropy?.all_compared_within_s;
  if (comparedS > COMPARISON_LATE_S)
    add("warning", `Some replicas on ${name} were not compared for ${duration(comparedS)}.`, "Run `quorate repair`.");
  const failing = (report.tasks ?? []).filter((task) => task.state === "failing");
  if (failing.length)
    add(
      "warning",
      `${name} has failing background tasks: ${names(failing).join(", ")}.`,
      "The Cluster page and `quorate tasks` show the errors.",
    );
  if (report.disk_free_fraction < DISK_LOW)
    add(
      "warning",
      `The disk of ${name} has ${Math.round(100 * report.disk_free_fraction)} % free.`,
      "Free some space, run `quorate compact`, or add a node.",
    );
  if (report.disk_free_fraction < DISK_LOW && report.spreading_advice)
    add("warning", `Adding a host may not relieve ${name}.`, `Its disk is filling, and ${report.spreading_advice}.`);
  const pairs = (cluster.unstable_pairs ?? []).filter(({ nodes }) => nodes[0] === member.name);
  const unstable = pairs.map(({ nodes }) => nodes[1]);
  if (unstable.length)
    add("warning", `${name} keeps reconnecting to ${namesText(cluster.members, unstable)}.`, "Check the network.");
  return found;
}

function ofAutoReplace({ delay_s: delayS, text, spares = [], warnings = [] } = {}) {
  const found = [text, ...warnings].filter(Boolean).map((one) => ({ level: "warning", text: one, advice: "" }));
  if (delayS || spares.length)
    found.push({
      level: "info",
      text: delayS ? `A dead host is replaced after ${duration(delayS)}.` : "Automatic replacement is off.",
      advice: `Spares: ${spares.map(({ name, state }) => `${name} (${state})`).join(", ") || "none"}.`,
    });
  return found;
}

function ofCluster(cluster, transfers) {
  const found = ofAutoReplace(cluster.auto_replace);
  const add = (level, text, advice = "") => found.push({ level, text, advice });
  const reports = cluster.members.map((member) => member.report);
  if (cluster.awaited)
    add(
      "warning",
      `${namesText(cluster.members, cluster.awaited.members)} has been away for long.`,
      `If it will not come back, ${cluster.awaited.remedy}`,
    );
  for (const { bucket, text, remedy, refused } of cluster.warnings) {
    const what = refused ? "Reads and writes are refused in" : "Losing one host can lose acknowledged writes of";
    add(refused ? "error" : "warning", `${what} ${bucket ?? "buckets with the defaults"}: ${text}.`, remedy);
  }
  const faults = cluster.network?.faults ?? [];
  // The nodes' advice would be to remove a node that is only away on request.
  const waitsOnPurpose = faults.length > 0 && areAllRequested(cluster.members, faults);
  if (transfers.blocked?.length && waitsOnPurpose)
    add("info", "The change in progress waits until all nodes are back.");
  else for (const text of transfers.blocked ?? []) add("warning", `The change in progress is blocked: ${text}`);
  if (transfers.plan)
    add("info", "A change of members or buckets is in progress.", "The Cluster view shows its stage.");
  const hints = sum(reports.flatMap((report) => Object.values(report.hints?.homes ?? {}).map((one) => one.hints)));
  if (hints) add("info", `${counted(hints, "hint")} to deliver.`);
  const awaited = [...new Set(reports.flatMap((report) => report.sweep?.waits_for ?? []))];
  if (awaited.length)
    add(
      "info",
      `Deleted and expired data keeps its space until ${namesText(cluster.members, awaited)} can be reached.`,
    );
  for (const { region, behind, nodes_needed: needed } of cluster.regions ?? []) {
    if (needed) add("warning", `${region} stores no bucket with the defaults.`, `It needs ${needed} nodes.`);
    for (const [other, lag] of Object.entries(behind)) {
      if (lag.hints && lag.hints_s >= REGION_LATE_S)
        add("warning", `${region} is ${duration(lag.hints_s)} behind ${other}.`, "Check the link between the regions.");
    }
  }
  const backlog = sum(reports.map((report) => report.sweep?.backlog ?? 0));
  if (backlog >= BACKLOG_SHOWN_MIN)
    add("warning", `About ${counted(backlog, "deleted or expired key")} are overdue for removal.`);
  const backupAgeS = cluster.unix_ms / 1000 - lastBackupS(cluster);
  if (lastBackupS(cluster) && backupAgeS > BACKUP_LATE_S)
    add(
      "warning",
      `The last good backup began ${duration(backupAgeS)} ago.`,
      "Run `quorate backup`, or check the job that runs it.",
    );
  for (const { text, finish_command: finish, abort_command: abort } of cluster.restores ?? [])
    add(
      "error",
      `${text}.`,
      `If its command has stopped, finish it with \`${finish}\`, or abort it with \`${abort}\`.`,
    );
  if (cluster.secret_rotating)
    add("info", "The old cluster secret is still valid.", "To finish its change, run `quorate secret rotate`.");
  if (reports.every((report) => report.feature_level_max > cluster.feature_level))
    add("info", "All nodes support a newer feature level.", "To finish the upgrade, run `quorate level raise`.");
  return found;
}

function draw(summary) {
  if (drawn === JSON.stringify(summary)) return summary;
  drawn = JSON.stringify(summary);
  byId("health").dataset.level = summary.level;
  for (const [id, text] of [
    ["health-title", summary.title],
    ["health-text", summary.text],
  ]) {
    if (byId(id).textContent !== text) byId(id).textContent = text; // A screen reader would repeat it.
  }
  show(
    byId("health-findings"),
    summary.findings.map(({ level, text, advice }) =>
      h("li", { class: "state", data: { level } }, prose(text), " ", h("span", { class: "advice" }, prose(advice))),
    ),
  );
  return summary;
}

export const drawHealth = (...facts) => draw(judge(...facts));

export const drawUnknownHealth = (title, text) => draw({ level: "unknown", title, text, findings: [] });
