// Derives from a scene where the guided walk stands. No record of clicks takes part, so a terminal, another tab and a
// reload cannot mislead it.
//
// A position has a `phase`: "ready" at a `step` of the story, "waiting" for the nodes, "stalled" if that takes too long,
// "blocked" by a fault that the `next` action ends, or "lost" if only a new cart can continue the story.

import { FAULTS, RETURN_MS } from "./experiments.js";
import { shown } from "./names.js";
import { BUCKET, copyOn, hintHoldersFor, isMember, valuesIn } from "./walk-scene.js";
import { CARTS, list, localAction, missingProperties, stepsFor } from "./walk-steps.js";

const quoted = (values) => list(values.map((value) => `“${shown(value).replaceAll("`", "'")}”`));
const lost = (title, cause) => ({ phase: "lost", title, text: `${cause} Restart the walk to follow a new cart.` });

export function locate(scene) {
  const detour = changeOfCart(scene) ?? changeOfBucket(scene) ?? faultOfNode(scene);
  if (detour) return detour;
  const reason = scene.isCut ? unfinishedSplit(scene) : unfinishedRepair(scene);
  if (reason) return { phase: "waiting", reason };
  const steps = stepsFor(scene);
  const step = steps.findLast((one) => one.isReached(scene));
  if (!step) return scene.isCut ? untimelyCut(scene) : changeOfOrder(scene);
  if (step.waitsFor?.(scene)) return { phase: "waiting", reason: step.waitsFor(scene) };
  return { phase: "ready", step, next: steps[steps.indexOf(step) + 1], ...step.explain(scene) };
}

/** The position of a walk that has been waiting for `waitedMs`. */
export function afterWaiting({ reason }, waitedMs) {
  if (waitedMs < RETURN_MS) return { phase: "waiting", reason };
  return {
    phase: "stalled",
    title: "This takes longer than it should",
    text: `The cause: ${reason}. The walk continues by itself when that changes. The Cluster view shows what the nodes are doing.`,
  };
}

function changeOfCart({ place }) {
  const copies = [...place.replicas, ...place.hints];
  const foreign = valuesIn(copies).filter((value) => !CARTS.includes(value));
  const [collection] = copies.flatMap((copy) => copy.cells ?? []);
  if (foreign.length)
    return lost("The cart has changed", `It now holds ${quoted(foreign)}, which is not part of this story.`);
  if (collection) return lost("The cart has changed", `Its key now has the type ${collection.type}.`);
  if (copies.some((copy) => copy.digest && !valuesIn([copy]).length))
    return lost("The cart is gone", "It was deleted, or it has expired.");
}

/** The first step sets the properties, so they matter only once the cart is stored. */
function changeOfBucket(scene) {
  const properties = { when_alone: "refuse", ...scene.properties };
  const changed = missingProperties(scene).map(([name]) => `\`${name}=${properties[name]}\``);
  if (changed.length && valuesIn(scene.place.replicas).length)
    return lost("The bucket has changed", `\`${BUCKET}\` now has ${list(changed)}, which does not suit this story.`);
}

function faultOfNode(scene) {
  const isOfStory = ({ name, state }) => name === scene.far && state === "cut";
  const node = scene.cluster.processes.find((one) => FAULTS[one.state] && isMember(scene, one.name) && !isOfStory(one));
  if (node) return blockedBy(node.name, node.state, "This fault is not part of the story.");
}

function untimelyCut({ place, far }) {
  const held = quoted(valuesIn(place.replicas)) || "no cart";
  return blockedBy(far, "cut", `The replicas hold ${held}, and the story has no cut at that point.`);
}

function blockedBy(name, state, cause) {
  const { text, remedy } = FAULTS[state];
  return {
    phase: "blocked",
    title: `${name} ${text}`,
    text: `${cause} The walk continues when ${name} is back.`,
    next: { label: () => `${remedy[0].toUpperCase()}${remedy.slice(1)} ${name}`, ...localAction(remedy, () => name) },
  };
}

const changeOfOrder = ({ place }) =>
  lost(
    "The story took another turn",
    `The network is whole, and all replicas hold ${quoted(valuesIn(place.replicas))}. The walk needs one write on each side of the cut, and then a merge of both.`,
  );

const differ = (copies) => new Set(copies.map((one) => one.digest)).size > 1;

/** What the nodes have yet to do after a cut, or after a write during the cut. */
function unfinishedSplit(scene) {
  const { place, near, far } = scene;
  if (place.sides.length !== 2 || !place.sides.some((side) => String(side) === far))
    return "the nodes are updating their connections";
  if (differ(place.replicas.filter(({ node }) => node !== far))) return "the replicas are receiving the write";
  const missed = [near, far].find((name) => copyOn(scene, name).lacks?.length && !hintHoldersFor(scene, name).length);
  return missed && `a hint for ${missed} is being stored`;
}

/** What the nodes have yet to do until they all serve, and agree. */
function unfinishedRepair({ cluster: { members }, place }) {
  for (const { name, report } of members) {
    if (report.state !== "up" || !place.sides[0].includes(name)) return `${name} does not answer yet`;
    if (report.partitions_being_filled) return `${name} is copying its partitions`;
    if (report.not_ready_because || report.cannot_vote_because) return `${name} is not ready yet`;
  }
  if (members.some(({ report }) => report.change_in_progress)) return "a change of members or buckets is in progress";
  if (place.hints.length || members.some(({ report }) => report.hints.bytes)) return "hints are being delivered";
  return differ(place.replicas) && "the replicas still differ";
}
