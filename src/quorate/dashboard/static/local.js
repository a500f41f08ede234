// Faults on purpose, where `quorate up` runs the nodes and offers it: pause, kill, start again, cut off, heal.

import { get, send } from "./api.js";
import { byId, h, say, show } from "./dom.js";

const ACTIONS = {
  running: ["pause", "kill", "cut"],
  paused: ["resume", "kill"],
  cut: ["heal", "kill"],
  ended: ["start"],
  starting: ["kill"],
};
const STATES = { cut: "cut off", ended: "stopped" };
const STOPS = ["pause", "kill"];
const DEFAULT_ADDRESS = "127.0.0.1:7401";
let isOffered = false;
let refresh = () => {};
let watched = ""; // The node of the last click, whose state is announced.
let drawn = "";

/** `onAction` is called when a click has changed the cluster. */
export function setUpLocal(onAction) {
  refresh = onAction;
}

/** True once a poll has shown that `quorate up` runs this cluster. */
export const isLocal = () => isOffered;

/** Resolves to /v1/cluster. Under `quorate up`, it has the reports of nodes that are cut off, and all `processes`. */
export async function fetchCluster() {
  const cluster = await get(isOffered ? "/v1/local/cluster" : "/v1/cluster");
  // The processes come last, so that they include the request behind every fault in the reports.
  if (isOffered) return { ...cluster, processes: (await get("/v1/local")).nodes };
  if (!cluster.is_local) return cluster;
  isOffered = true;
  return fetchCluster();
}

export const actOn = (node, action) => send("POST", `/v1/local/${encodeURIComponent(node)}/${action}`, {});

/** A command line for the node `through`, by default the one that serves this page. */
export function commandLine(cluster, text, through = cluster.seen_by) {
  const address = cluster.members.find(({ name }) => name === through)?.client_address;
  return `quorate ${text}${address && address !== DEFAULT_ADDRESS ? ` --node ${address}` : ""}`;
}

/** The node that serves this page cannot be stopped here, because the page could not start it again. */
export function drawLocal({ processes: nodes, seen_by: own }) {
  const now = JSON.stringify(nodes);
  if (now === drawn) return;
  drawn = now;
  const state = nodes.find(({ name }) => name === watched)?.state;
  say(byId("local-result"), state ? `${watched} is ${STATES[state] ?? state}.` : "");
  show(
    byId("local"),
    nodes.map(({ name, state }) =>
      h(
        "li",
        { id: `local-${name}`, data: { state } },
        h("span", { class: "name" }, name),
        h("span", { class: "state" }, STATES[state] ?? state),
        name === own && h("span", { class: "note" }, "serves this page"),
        (ACTIONS[state] || [])
          .filter((action) => name !== own || !STOPS.includes(action))
          .map((action) =>
            h(
              "button",
              {
                type: "button",
                id: `local-${name}-${action}`,
                class: action === "kill" ? "danger" : "quiet",
                data: { action },
                "aria-label": `${action} ${name}`,
                on: { click: () => act(name, action) },
              },
              action,
            ),
          ),
      ),
    ),
  );
}

async function act(name, action) {
  watched = name;
  await actOn(name, action).catch((error) => say(byId("local-result"), `${action} ${name}: ${error.message}`, true));
  refresh();
}
