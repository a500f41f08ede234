// The story of the guided walk, which docs/start/how-it-works.md tells too.
//
// A step's `run(walk, until)` acts, and waits until the nodes show the result. It may be repeated after a failure.
// `explain` then describes what the nodes hold, and `commands` do the same in a terminal. Steps with a `topic` can be skipped.

import { accessTo, get, send, sendEvenIfLeaving, whereOnAllSides } from "./api.js";
import { byHost } from "./hosts.js";
import { callOn } from "./redis.js";

export const BUCKET = "guided-walk";
const DEFAULT_ADDRESS = "127.0.0.1:7401";
const NUMBERED_KEYS_MAX = 20;
const [FIRST, NEAR, FAR, MERGED] = ["milk", "milk, eggs", "milk, tea", "milk, eggs, tea"];

const list = (names) => new Intl.ListFormat("en-GB").format(names);
const act = (node, action) => send("POST", `/v1/local/${encodeURIComponent(node)}/${action}`, {});
const copyOn = (place, node) => place.replicas.find((one) => one.node === node);
const holds = (copy, ...values) =>
  copy?.siblings?.length === values.length &&
  values.every((value) => copy.siblings.some((one) => one.preview === value));
const isEverywhere = (place, ...values) => !place.hints.length && place.replicas.every((one) => holds(one, ...values));
const dotOf = (copy, value) => copy.siblings.find((one) => one.preview === value).short_dot;
const holdersFor = (place, node) => place.hints.filter((one) => one.for === node).map((one) => one.node);
const isIdle = async () => (await get("/v1/cluster/transfers")).plan === null;

/** A command line for the node `through`, by default the one that serves this page. */
function command(walk, text, through = walk.cluster().seen_by) {
  const address = walk.cluster().members.find(({ name }) => name === through)?.client_address;
  return `quorate ${text}${address === DEFAULT_ADDRESS ? "" : ` --node ${address}`}`;
}

/** The operation id makes a repeated step write only once. */
function put(walk, node, value, ...options) {
  const id = `${walk.id} ${value}`;
  return callOn(node, "KV.PUT", `${BUCKET}:${walk.key}`, value, "TYPE", "text/plain", "OP", id, ...options);
}

/** Give the bucket the properties that the story needs, if the cluster's defaults differ. Resolves to the changes. */
async function prepareBucket(walk, until) {
  const { properties } = await accessTo(BUCKET);
  const { members } = walk.cluster();
  const hosts = byHost(members).length;
  const n = Math.min(3, hosts > 1 ? hosts : members.length);
  const wanted = { conflicts: "siblings", placement: "spread", n, r: 2, w: 2, strict: false, ttl: 0 };
  const changes = Object.entries(wanted).filter(([name, value]) => (properties[name] ?? value) !== value);
  if (changes.length) {
    await send("PUT", `/v1/buckets/${BUCKET}`, Object.fromEntries(changes));
    await until(isIdle);
  }
  return changes.map(([name, value]) => `${name}=${value}`);
}

/** A key without history, so that its clock starts at 1. */
async function unusedKey() {
  for (let number = 1; number <= NUMBERED_KEYS_MAX; number += 1) {
    const key = number === 1 ? "cart" : `cart-${number}`;
    if (!(await whereOnAllSides(BUCKET, key)).replicas.some((one) => one.digest)) return key;
  }
  return `cart-${Date.now()}`;
}

const store = {
  name: "Store",
  label: () => "Store a cart",
  async run(walk, until) {
    walk.settings ??= await prepareBucket(walk, until);
    walk.id ??= crypto.getRandomValues(new Uint32Array(2)).join("-");
    walk.key ??= await unusedKey();
    await until(() => true);
    const replicas = walk.place.preference_list;
    walk.far = replicas.findLast((name) => name !== walk.cluster().seen_by);
    walk.near = replicas.find((name) => name !== walk.far);
    walk.context = await put(walk, walk.near, FIRST);
    await until((place) => isEverywhere(place, FIRST));
  },
  explain: ({ place, near }) => ({
    title: `${place.replicas.length} nodes hold the cart`,
    text: `The key hashes to one slice of the ring, partition ${place.partition}, and ${list(place.preference_list)} are its replicas: each stores a copy. The label \`@${dotOf(place.replicas[0], FIRST)}\`, called a dot, means the first write through ${near}, and a copy's clock counts the writes that it includes from each node.`,
  }),
  commands: (walk) => [
    ...(walk.settings.length ? [command(walk, `bucket set ${BUCKET} ${walk.settings.join(" ")}`)] : []),
    `SEEN=$(${command(walk, `put ${BUCKET} ${walk.key} ${FIRST}`, walk.near)})`,
  ],
};

const cut = {
  name: "Cut",
  label: ({ far }) => `Cut off ${far}`,
  async run(walk, until) {
    walk.isCut = true;
    if ((await stateOf(walk.far)) !== "cut") await act(walk.far, "cut");
    await until((place) => place.sides.length === 2 && place.sides[1].join() === walk.far);
  },
  explain: ({ far }) => ({
    title: "The network is split",
    text: `${far} still runs, but it cannot reach the other nodes, and neither side can tell whether the other has crashed. A write normally waits for two nodes, so ${far} now accepts only writes that wait for one.`,
  }),
  commands: (walk) => [command(walk, `local cut ${walk.far}`)],
};

/** With two nodes, neither side has the two that a write normally waits for. */
const isNearAlone = ({ place }) => place.sides[0].length === 1;

const writeNear = {
  name: "Add eggs",
  label: ({ near }) => `Add eggs through ${near}`,
  async run(walk, until) {
    await put(walk, walk.near, NEAR, "CTX", walk.context, ...(isNearAlone(walk) ? ["W", "1"] : []));
    await until(
      (place) =>
        holdersFor(place, walk.far).length && place.replicas.every((one) => one.node === walk.far || holds(one, NEAR)),
    );
  },
  explain({ place, far }) {
    const holders = holdersFor(place, far);
    const fallback = holders.find((name) => !copyOn(place, name));
    return {
      title: `A hint waits for ${far}`,
      text: `A shopper who had seen the milk (\`$SEEN\`) added eggs, and the write succeeded without ${far}. ${fallback ? `${fallback} stands in as a fallback, and` : holders[0]} keeps a hint: a copy of the write, to be handed to ${far} when it is back.`,
    };
  },
  commands: (walk) => [
    command(walk, `put ${BUCKET} ${walk.key} '${NEAR}' --context $SEEN${isNearAlone(walk) ? " --w 1" : ""}`, walk.near),
  ],
};

const writeFar = {
  name: "Add tea",
  label: ({ far }) => `Add tea through ${far}`,
  async run(walk, until) {
    await put(walk, walk.far, FAR, "CTX", walk.context, "W", "1");
    await until((place) => holds(copyOn(place, walk.far), FAR) && holdersFor(place, walk.near).includes(walk.far));
  },
  explain: ({ far }) => ({
    title: "The two sides disagree",
    text: `A second shopper, who had also seen only the milk, added tea on ${far}, and waited for that node alone (\`--w 1\`). Each side now lacks the other's write, and keeps hints for it.`,
  }),
  commands: (walk) => [command(walk, `put ${BUCKET} ${walk.key} '${FAR}' --context $SEEN --w 1`, walk.far)],
};

const heal = {
  name: "Heal",
  label: () => "Heal the network",
  async run(walk, until) {
    walk.clocks ??= [walk.near, walk.far].map((name) => copyOn(walk.place, name).short_clock);
    if ((await stateOf(walk.far)) === "cut") await act(walk.far, "heal");
    walk.isCut = false;
    await until(async (place) => isEverywhere(place, NEAR, FAR) && (await isSettled()));
  },
  explain: ({ clocks }) => ({
    title: "Both carts survive, as siblings",
    text: `The nodes delivered their hints as soon as they could, which is called hinted handoff. The clocks \`${clocks[0]}\` and \`${clocks[1]}\` each had a write that the other lacked, so neither cart may replace the other: the replicas keep both, as siblings, until the application merges them.`,
  }),
  commands: (walk) => [command(walk, `local heal ${walk.far}`)],
};

const merge = {
  name: "Merge",
  label: () => "Merge the siblings",
  async run(walk, until) {
    const [context] = await callOn(walk.near, "KV.GET", `${BUCKET}:${walk.key}`);
    await put(walk, walk.near, MERGED, "CTX", context);
    await until((place) => isEverywhere(place, MERGED));
  },
  explain: ({ place }) => ({
    title: "One cart again, with nothing lost",
    text: `A read returned both siblings and a context, which records the writes that the reader has seen. The application wrote their union with that context, so \`${dotOf(place.replicas[0], MERGED)}\` replaces both.`,
  }),
  commands: (walk) => [
    `BOTH=$(${command(walk, `get ${BUCKET} ${walk.key} --json`)} | jq -r .context)`,
    command(walk, `put ${BUCKET} ${walk.key} '${MERGED}' --context $BOTH`, walk.near),
  ],
};

const wipe = {
  name: "Lose a disk",
  topic: "disk",
  label: ({ far }) => `Optional: erase the disk of ${far}`,
  async run(walk, until) {
    await until(isSettled);
    await act(walk.far, "wipe");
    await until(async (place) => isEverywhere(place, MERGED) && (await isSettled()));
  },
  explain: ({ far }) => ({
    title: `${far} has repaired itself`,
    text: `${far} restarted with an empty disk, and no hint was waiting for it. It copied its partitions from the other replicas, so it has the cart again, with the same clock.`,
  }),
  commands: (walk) => [command(walk, `local wipe ${walk.far}`)],
};

const join = {
  name: "Add a node",
  topic: "members",
  label: () => "Add a node",
  async run(walk, until) {
    walk.added ??= await unusedName(walk);
    if (!(await stateOf(walk.added))) await act(walk.added, "add");
    const members = () => get("/v1/cluster/members");
    const isIn = (nodes) => nodes.some(({ name }) => name === walk.added);
    await until(async () => Object.values(await members()).some((nodes) => Array.isArray(nodes) && isIn(nodes)));
    if (!isIn((await members()).members)) walk.plan = await change("join", walk.added);
    await until(async (place) => isIn((await members()).members) && (await isIdle()) && isEverywhere(place, MERGED));
  },
  explain: (walk) => ({
    title: `${walk.added} has joined the ring`,
    text: `${walk.added} took over ${walk.plan ? `${walk.plan.partitions_moved} of the ${walk.cluster().partitions} partitions` : "its share of the partitions"}, and copied their data while the cluster kept serving. The cart ${copyOn(walk.place, walk.added) ? `now has a replica on ${walk.added}` : "stayed where it was, as most data does"}, and the nodes without a replica are its fallbacks, which can keep hints.`,
  }),
  commands: (walk) => [command(walk, `local add ${walk.added}`), command(walk, `join ${walk.added} --yes`)],
};

const depart = {
  name: "Remove it",
  topic: "members",
  label: ({ added }) => `Remove ${added} again`,
  async run(walk, until) {
    const isMember = async () => (await get("/v1/cluster/members")).members.some(({ name }) => name === walk.added);
    if ((await isMember()) && (await isIdle())) await change("leave", walk.added);
    await until(async (place) => !(await isMember()) && (await isIdle()) && isEverywhere(place, MERGED));
  },
  explain: ({ added }) => ({
    title: `${added} has left the ring`,
    text: `${added} handed its partitions back and stopped, so only the bucket \`${BUCKET}\` remains of this walk. The Data view shows the copies of any key of your own in the same way.`,
  }),
  commands: (walk) => [command(walk, `leave ${walk.added} --yes`)],
};

const stateOf = async (node) => (await get("/v1/local")).nodes.find(({ name }) => name === node)?.state;

async function isSettled() {
  const { members, network } = await get("/v1/cluster");
  const isBusy = ({ report }) =>
    report.state !== "up" ||
    report.not_ready_because ||
    report.cannot_vote_because ||
    report.partitions_being_filled ||
    report.hints.bytes;
  return !network.faults.length && !members.some(isBusy);
}

async function unusedName(walk) {
  const names = [...(await get("/v1/local")).nodes, ...walk.cluster().members].map(({ name }) => name);
  return `n${1 + Math.max(...names.map((name) => Number(/^n(\d+)/.exec(name)?.[1] ?? 0)))}`;
}

/** Plan a change of members, start it, and resolve to the plan. */
async function change(kind, node) {
  const plan = await send("POST", `/v1/cluster/${kind}`, { node });
  await send("POST", `/v1/cluster/${kind}`, { node, commit: plan.id });
  return plan;
}

/** With fewer than three hosts, a lost disk could lose data, and a new node would raise n, and could then not leave. */
export const stepsFor = ({ members }) => [
  ...[store, cut, writeNear, writeFar, heal, merge],
  ...(byHost(members).length >= 3 ? [wipe, join, depart] : []),
];

/** A sentence about the added node, if it outlasts the walk. */
export const leftBehind = (walk) =>
  walk.cluster().members.some(({ name }) => name === walk.added)
    ? `${walk.added} stays in the cluster. To remove it, run \`${depart.commands(walk)[0]}\`.`
    : "";

/** Undo the only fault that does not end automatically. This also works while the page is being closed. */
export function endFaults(walk) {
  if (walk.isCut) sendEvenIfLeaving(`/v1/local/${encodeURIComponent(walk.far)}/heal`);
}
