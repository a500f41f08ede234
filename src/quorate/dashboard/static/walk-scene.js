// What the guided walk observes: the nodes, and the cart's copies. The browser stores only what no node can report.

import { accessTo, get, whereOnAllSides } from "./api.js";
import { fetchCluster } from "./local.js";

export const BUCKET = "guided-walk";
const STORAGE_KEY = "guided-walk";
const NUMBERED_KEYS_MAX = 20;
let unstored = {}; // The notes, if the browser refuses to store them.

/**
 * The notes that all tabs share: the cart's `key` while a walk runs, the node that it `added`, the same name in `joined`
 * once that was a member, `cutMs`, the time of the request for the story's cut, `skipsWipe`, and the `leftover` member of an earlier walk.
 */
export function readNotes(cluster) {
  let notes = unstored;
  try {
    notes = JSON.parse(localStorage.getItem(STORAGE_KEY)) ?? unstored;
  } catch {}
  return notes.clusterId === cluster.cluster_id ? notes : {};
}

export function writeNotes(cluster, notes) {
  const stamped = { ...notes, clusterId: cluster.cluster_id };
  try {
    localStorage.setItem(STORAGE_KEY, JSON.stringify(stamped));
  } catch {
    unstored = stamped;
  }
}

/** A key without history, so that its clock starts at 1. */
export async function findUnusedKey() {
  for (let number = 1; number <= NUMBERED_KEYS_MAX; number += 1) {
    const key = number === 1 ? "cart" : `cart-${number}`;
    if (!(await whereOnAllSides(BUCKET, key)).replicas.some((one) => one.digest)) return key;
  }
  return `cart-${Date.now()}`;
}

/** Resolves to the scene from which the walk derives its position. `far` is the replica that is, or will be, cut off. */
export async function observe(notes) {
  const [place, { properties }, { candidates }] = await Promise.all([
    whereOnAllSides(BUCKET, notes.key),
    accessTo(BUCKET),
    get("/v1/cluster/members"),
  ]);
  const cluster = await fetchCluster(); // Last, so that it includes every fault that has affected the copies.
  const replicas = place.preference_list;
  const [firstCut] = cluster.processes
    .filter(({ name, state }) => state === "cut" && replicas.includes(name))
    .sort((one, other) => one.request.unix_ms - other.request.unix_ms);
  const cutOff = firstCut?.name;
  const far = cutOff ?? replicas.findLast((name) => name !== cluster.seen_by);
  const near = replicas.find((name) => name !== far);
  const scene = { ...notes, place, properties, candidates, cluster, far, near, isCut: Boolean(cutOff), firstCut };
  const added = requestedSinceWrite(scene, "add") ?? notes.added;
  return { ...scene, added, joined: isMember(scene, added) ? added : notes.joined };
}

/** The state of a node's process, or undefined if `quorate up` has no such node. */
export const stateOf = ({ cluster }, node) => cluster.processes.find(({ name }) => name === node)?.state;

export const isMember = ({ cluster }, node) => cluster.members.some(({ name }) => name === node);

export const copyOn = ({ place }, node) => place.replicas.find((one) => one.node === node);

export const hintHoldersFor = ({ place }, node) => place.hints.filter((one) => one.for === node).map((one) => one.node);

/** The live values in these copies. A value that was written twice counts once. */
export const valuesIn = (copies) =>
  [...new Set(copies.flatMap((copy) => copy.siblings ?? []).map((one) => one.preview))].filter((one) => one !== null);

/** The node on which `action` was requested since the cart's last write, by the walk or from elsewhere. */
export function requestedSinceWrite({ place, cluster }, action) {
  const timesMs = place.replicas.flatMap((copy) => copy.siblings ?? []).map((one) => one.unix_ms);
  const isLater = (request) => timesMs.length > 0 && request.unix_ms > Math.max(...timesMs);
  return cluster.processes.findLast(({ request }) => request?.action === action && isLater(request))?.name;
}
