// Tells the faults that were requested from `quorate up` from real ones. The nodes cannot, so their advice does not fit.

import { commandLine } from "./local.js";

export const RETURN_MS = 30000; // After this long, a node that is not back has a real problem.
const UNSTABLE_MS = 300000; // The nodes report lost connections for this long.

/** For each state of a process that is a fault: its kind in /v1/cluster, its text, and the action that ends it. */
export const FAULTS = {
  cut: { kind: "partition", text: "is cut off", remedy: "heal" },
  paused: { kind: "silent", text: "is paused", remedy: "resume" },
  ended: { kind: "stopped", text: "is not running", remedy: "start" },
};
const RETURNS = {
  heal: "is reconnecting",
  resume: "is reconnecting",
  start: "is starting",
  wipe: "is recovering from the erasure of its disk",
  add: "is joining",
};

/**
 * Returns `cluster` with one fault for each requested one, marked `isRequested`, in place of the faults and the advice
 * that follow from it. `cutByWalk` names the node that the guided walk has cut off.
 */
export function explainFaults(cluster, cutByWalk) {
  const isRecent = ({ request }, withinMs) => request && Date.now() - request.unix_ms < withinMs;
  const processes = cluster.processes.filter(({ name }) => cluster.members.some((one) => one.name === name));
  const away = processes.filter(({ state, request }) =>
    state === "ended" ? request?.action === "kill" : FAULTS[state],
  );
  // A new node becomes a member before it listens, however long it has waited to join.
  const isJoining = ({ name, request }) =>
    request?.action === "add" && cluster.members.some((one) => one.name === name && !one.tokens);
  const returning = processes.filter((one) => !FAULTS[one.state] && (isRecent(one, RETURN_MS) || isJoining(one)));
  const names = [...away, ...returning].map(({ name }) => name);
  const { faults, sides } = cluster.network;
  const real = faults.filter((fault) => !followsFrom(names, fault, sides));
  const isAffected = ({ name }) =>
    faults.some((fault) => !real.includes(fault) && fault.nodes.includes(name)) ||
    isUnwell(cluster.members.find((one) => one.name === name).report);
  const requested = [
    ...away.map((one) => faultOf(cluster, one, one.name === cutByWalk)),
    ...returning.filter(isAffected).map(({ name, request }) => returnOf(name, RETURNS[request.action])),
    ...cluster.members
      .filter(({ name, report }) => !names.includes(name) && onlyAwaitsHintsFrom(names, report))
      .map(({ name }) => returnOf(name, "is receiving writes that it has missed")),
  ];
  const disturbed = [...away, ...processes.filter((one) => isRecent(one, UNSTABLE_MS))].map(({ name }) => name);
  const isReallyAway = (name) => real.some(({ nodes }) => nodes.includes(name));
  return {
    ...cluster,
    network: { ...cluster.network, faults: [...real, ...requested] },
    awaited: !names.length || cluster.awaited?.members.every(isReallyAway) ? cluster.awaited : null,
    unstable_pairs: cluster.unstable_pairs?.filter(({ nodes }) => !nodes.some((name) => disturbed.includes(name))),
  };
}

/** True if the absence of the nodes `names` accounts for `fault`. */
function followsFrom(names, { kind, nodes }, sides) {
  const isNamed = (name) => names.includes(name);
  if (kind === "partition") return sides.filter((side) => !side.nodes.every(isNamed)).length <= 1;
  return kind === "stopped" || kind === "silent" ? nodes.every(isNamed) : nodes.some(isNamed);
}

const isUnwell = (report) => report.state !== "up" || report.not_ready_because || report.cannot_vote_because;

/** A node that returns delivers its hints, and their receivers are not ready meanwhile. */
const onlyAwaitsHintsFrom = (names, report) =>
  report.not_ready_because &&
  !report.partitions_being_filled &&
  report.awaits_hints_from?.length > 0 &&
  report.awaits_hints_from.every((name) => names.includes(name));

function faultOf(cluster, { name, state }, isOfWalk) {
  const { kind, text, remedy } = FAULTS[state];
  const advice = isOfWalk
    ? "The guided walk heals this cut in a later step, or when you leave it."
    : `To bring it back, run \`${commandLine(cluster, `local ${remedy} ${name}`)}\`.`;
  return { kind, nodes: [name], text: `${name} ${text}, as requested.`, advice, isRequested: true };
}

const returnOf = (name, text) => ({
  kind: "returning",
  nodes: [name],
  text: `${name} ${text}.`,
  advice: "This takes a moment, and needs no action.",
  isRequested: true,
});
