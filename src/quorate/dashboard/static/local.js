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
let isOffered = false;
let own = "";
let drawn = "";

/** True once a poll has shown that `quorate up` runs this cluster. */
export const isLocal = () => isOffered;

/** Resolves to /v1/cluster. Under `quorate up`, it includes the reports of nodes that are cut off. */
export async function fetchCluster() {
  const cluster = await get(isOffered ? "/v1/local/cluster" : "/v1/cluster");
  if (isOffered || !cluster.is_local) return cluster;
  isOffered = true;
  return fetchCluster();
}

/** `serving` names the node that serves this page. It cannot be stopped here, because the page could not start it again. */
export async function drawLocal(serving) {
  own = serving;
  draw((await get("/v1/local")).nodes);
}

function draw(nodes) {
  const now = JSON.stringify(nodes);
  if (now === drawn) return;
  drawn = now;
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
  const result = byId("local-result");
  try {
    const { nodes } = await send("POST", `/v1/local/${encodeURIComponent(name)}/${action}`, {});
    say(result, `${action} ${name}: done.`);
    draw(nodes);
  } catch (error) {
    say(result, `${action} ${name}: ${error.message}`, true);
  }
}
