// The story of the guided walk, which docs/start/how-it-works.md tells too.
//
// A step's functions take a scene (`walk-scene.js`). `isReached` recognises its result on the nodes, whoever has caused
// it, and `explain` describes that. `run` takes the step, and `commands` do the same in a terminal.

import { get, send } from "./api.js";
import { byHost } from "./hosts.js";
import { actOn, commandLine } from "./local.js";
import { callOn } from "./redis.js";
import { BUCKET, copyOn, hintHoldersFor, isMember, requestedSinceWrite, stateOf, valuesIn } from "./walk-scene.js";

const [FIRST, NEAR, FAR, MERGED] = ["milk", "milk, eggs", "milk, tea", "milk, eggs, tea"];
export const CARTS = [FIRST, NEAR, FAR, MERGED];
const CHANGE_POLL_MS = 300;
const CHANGE_POLLS_MAX = 100;

export const list = (names) => new Intl.ListFormat("en-GB").format(names);
const holds = (copies, ...values) => String(valuesIn(copies).sort()) === String(values.sort());
const isEverywhere = (scene, ...values) => !scene.isCut && holds(scene.place.replicas, ...values);
const isSplitInto = (scene, near, far) =>
  scene.isCut && holds([copyOn(scene, scene.near)], near) && holds([copyOn(scene, scene.far)], far);
const siblingWith = ({ place }, value) => place.replicas[0].siblings.findLast((one) => one.preview === value);

/** `[name, value]` for each property of the bucket that differs from what the story needs. */
export function missingProperties({ cluster: { members }, properties }) {
  const hosts = byHost(members).length;
  const quorums = { n: Math.min(3, hosts > 1 ? hosts : members.length), r: 2, w: 2, strict: false };
  const wanted = { conflicts: "siblings", placement: "spread", ...quorums, ttl: 0, read_only: false };
  const missing = Object.entries(wanted).filter(([name, value]) => (properties[name] ?? value) !== value);
  return properties.when_alone === "accept" ? missing : [...missing, ["when_alone", "accept"]];
}

/** A read of the cart, and a write with its context. */
function replaceCart(value, nodeOf) {
  // `when_alone` counts hosts. So in a cluster of one host, a lone worker must ask for a quorum of one.
  const isLoneWorker = (scene) =>
    byHost(scene.cluster.members).length === 1 && scene.place.sides.some((side) => String(side) === nodeOf(scene));
  return {
    async run(scene) {
      const [node, key] = [nodeOf(scene), `${BUCKET}:${scene.key}`];
      const quorum = (name) => (isLoneWorker(scene) ? [name, "1"] : []);
      const [context] = await callOn(node, "KV.GET", key, ...quorum("R"));
      await callOn(node, "KV.PUT", key, value, "TYPE", "text/plain", "CTX", context, ...quorum("W"));
    },
    commands(scene) {
      const line = (text, quorum) =>
        commandLine(scene.cluster, isLoneWorker(scene) ? `${text} --${quorum} 1` : text, nodeOf(scene));
      return [
        `SEEN=$(${line(`get ${BUCKET} ${scene.key} --json`, "r")} | jq -r .context)`,
        line(`put ${BUCKET} ${scene.key} '${value}' --context $SEEN`, "w"),
      ];
    },
  };
}

/** An action of `quorate local`. */
export const localAction = (action, nodeOf) => ({
  run: (scene) => actOn(nodeOf(scene), action),
  commands: (scene) => [commandLine(scene.cluster, `local ${action} ${nodeOf(scene)}`)],
});

/** A change of members that concerns the added node. */
const memberChange = (kind) => ({
  async run({ added: node }) {
    const plan = await send("POST", `/v1/cluster/${kind}`, { node });
    await send("POST", `/v1/cluster/${kind}`, { node, commit: plan.id });
  },
  commands: ({ cluster, added }) => [commandLine(cluster, `${kind} ${added} --yes`)],
});

export const beginning = {
  isReached: (scene) => isEverywhere(scene),
  explain: ({ key }) => ({
    title: "No node holds the cart",
    text: `The bucket \`${BUCKET}\` has no key \`${key}\`. Either it is not stored yet, or it was removed.`,
  }),
};

export const store = {
  name: "Store",
  label: () => "Store a cart",
  async run(scene) {
    const changes = missingProperties(scene);
    if (changes.length) await send("PUT", `/v1/buckets/${BUCKET}`, Object.fromEntries(changes));
    for (let polls = 0; (await get("/v1/cluster/transfers")).plan; polls += 1) {
      if (polls === CHANGE_POLLS_MAX) throw new Error("the bucket is still changing. Try again when that has ended");
      await new Promise((resolve) => setTimeout(resolve, CHANGE_POLL_MS));
    }
    await callOn(scene.near, "KV.PUT", `${BUCKET}:${scene.key}`, FIRST, "TYPE", "text/plain");
  },
  commands(scene) {
    const changes = missingProperties(scene).map((pair) => pair.join("="));
    return [
      ...(changes.length ? [commandLine(scene.cluster, `bucket set ${BUCKET} ${changes.join(" ")}`)] : []),
      commandLine(scene.cluster, `put ${BUCKET} ${scene.key} ${FIRST}`, scene.near),
    ];
  },
  isReached: (scene) => isEverywhere(scene, FIRST),
  explain(scene) {
    const { place, key } = scene;
    const { short_dot: dot, writer } = siblingWith(scene, FIRST);
    return {
      title: `${place.replicas.length} nodes hold the cart`,
      text: `The key \`${key}\` hashes to one slice of the ring, partition ${place.partition}, and ${list(place.preference_list)} are its replicas: each stores a copy. The label \`@${dot}\`, called a dot, means write number ${dot.split(":").at(-1)} through ${writer}, and a copy's clock counts the writes that it includes from each node.`,
    };
  },
};

const cut = {
  name: "Cut",
  label: ({ far }) => `Cut off ${far}`,
  ...localAction("cut", ({ far }) => far),
  // The shoppers may write in either order.
  isReached: (scene) => isSplitInto(scene, FIRST, FIRST) || isSplitInto(scene, FIRST, FAR),
  explain: ({ far }) => ({
    title: "The network is split",
    text: `${far} still runs, but it cannot reach the other nodes, and neither side can tell whether the other has crashed. A write normally waits for two nodes, but this bucket has \`when_alone=accept\`, so ${far} now makes do with its own copy.`,
  }),
};

const writeNear = {
  name: "Add eggs",
  label: ({ near }) => `Add eggs through ${near}`,
  ...replaceCart(NEAR, ({ near }) => near),
  isReached: (scene) => isSplitInto(scene, NEAR, FIRST),
  explain(scene) {
    const holders = hintHoldersFor(scene, scene.far);
    const fallback = holders.find((name) => !copyOn(scene, name));
    return {
      title: `A hint waits for ${scene.far}`,
      text: `A shopper who had seen the milk added eggs, and the write succeeded without ${scene.far}. ${fallback ? `${fallback} stands in as a fallback, and` : holders[0]} keeps a hint: a copy of the write, to be handed to ${scene.far} when it is back.`,
    };
  },
};

const writeFar = {
  name: "Add tea",
  label: ({ far }) => `Add tea through ${far}`,
  ...replaceCart(FAR, ({ far }) => far),
  isReached: (scene) => isSplitInto(scene, NEAR, FAR),
  explain: ({ far }) => ({
    title: "The two sides disagree",
    text: `A second shopper, who had also seen only the milk, added tea on ${far}, which stored the only copy. Each side now lacks the other's write, and keeps hints for it.`,
  }),
};

/** True if the copies on both sides of the first cut fit the story. */
export const fitsCut = (scene) => [cut, writeNear, writeFar].some((step) => step.isReached(scene));

const heal = {
  name: "Heal",
  label: () => "Heal the network",
  ...localAction("heal", ({ far }) => far),
  isReached: (scene) => isEverywhere(scene, NEAR, FAR),
  explain(scene) {
    const [eggs, tea] = [NEAR, FAR].map((value) => siblingWith(scene, value).short_dot);
    return {
      title: "Both carts survive, as siblings",
      text: `The nodes delivered their hints as soon as they could, which is called hinted handoff. One side's clock lacked \`${eggs}\` and the other's lacked \`${tea}\`, so neither cart may replace the other: the replicas keep both, as siblings, until the application merges them.`,
    };
  },
};

const merge = {
  name: "Merge",
  label: () => "Merge the siblings",
  ...replaceCart(MERGED, ({ near }) => near),
  mayFinish: true,
  isReached: (scene) => isEverywhere(scene, MERGED),
  explain: (scene) => ({
    title: "One cart again, with nothing lost",
    text: `A read returned both siblings and a context, which records the writes that the reader has seen. The application wrote their union with that context, so \`${siblingWith(scene, MERGED).short_dot}\` replaces both.`,
  }),
};

export const wipe = {
  name: "Lose a disk",
  label: ({ far }) => `Optional: erase the disk of ${far}`,
  ...localAction("wipe", ({ far }) => far),
  mayFinish: true,
  isReached: (scene) => merge.isReached(scene) && requestedSinceWrite(scene, "wipe"),
  explain(scene) {
    const node = requestedSinceWrite(scene, "wipe");
    return {
      title: `${node} has repaired itself`,
      text: `${node} restarted with an empty disk, and no hint was waiting for it. It copied its partitions from the other replicas${copyOn(scene, node) ? ", so it has the cart again, with the same clock" : ""}.`,
    };
  },
};

function unusedName({ cluster }) {
  const numbers = [...cluster.processes, ...cluster.members].map(({ name }) => Number(/^n(\d+)/.exec(name)?.[1] ?? 0));
  return `n${1 + Math.max(...numbers)}`;
}

/** True while the added node runs, and has not joined yet. */
export const hasCandidate = (scene) => stateOf(scene, scene.added) === "starting" && !isMember(scene, scene.added);

const add = {
  name: "Add a node",
  label: () => "Optional: add a node",
  ...localAction("add", unusedName),
  isReached: (scene) => merge.isReached(scene) && hasCandidate(scene),
  waitsFor: ({ candidates, added }) => !candidates.some(({ name }) => name === added) && `${added} is starting`,
  explain: ({ added }) => ({
    title: `${added} waits to join`,
    text: `${added} runs, and has contacted the cluster. It gets no data until an operator lets it join.`,
  }),
};

const join = {
  name: "Join",
  label: ({ added }) => `Let ${added} join`,
  ...memberChange("join"),
  isReached: (scene) => merge.isReached(scene) && isMember(scene, scene.added),
  explain(scene) {
    const { added, cluster } = scene;
    const { tokens } = cluster.members.find(({ name }) => name === added);
    return {
      title: `${added} has joined the ring`,
      text: `${added} took over ${tokens} of the ${cluster.partitions} partitions, and copied their data while the cluster kept serving. The cart ${copyOn(scene, added) ? `now has a replica on ${added}` : "stayed where it was, as most data does"}, and the nodes without a replica are its fallbacks, which can keep hints.`,
    };
  },
};

export const depart = {
  name: "Remove it",
  label: ({ added }) => `Remove ${added} again`,
  ...memberChange("leave"),
  mayFinish: true,
  isReached: (scene) =>
    merge.isReached(scene) &&
    scene.added &&
    scene.joined === scene.added &&
    !isMember(scene, scene.added) &&
    !hasCandidate(scene),
  waitsFor: (scene) => (stateOf(scene, scene.added) ?? "ended") !== "ended" && `${scene.added} is stopping`,
  explain: ({ added }) => ({
    title: `${added} has left the ring`,
    text: `${added} handed its partitions back and stopped, so only the bucket \`${BUCKET}\` remains of this walk. The Data view shows the copies of any key of your own in the same way.`,
  }),
};

/** With fewer than three hosts, a lost disk could lose data, and a new node would raise n, and could then not leave. */
export const stepsFor = ({ cluster, skipsWipe }) => [
  ...[beginning, store, cut, writeNear, writeFar, heal, merge],
  ...(byHost(cluster.members).length >= 3 ? [...(skipsWipe ? [] : [wipe]), add, join, depart] : []),
];
