// The guided walk of `quorate up`: runs the steps of `walk-steps.js` on the real nodes, and shows the cart's copies live.

import { whereOnAllSides } from "./api.js";
import { drawCopies } from "./copies.js";
import { byId, h, prose, say, show } from "./dom.js";
import { linkTo } from "./names.js";
import { showPlace } from "./ring.js";
import { BUCKET, endFaults, leftBehind, stepsFor } from "./walk-steps.js";

const POLL_MS = 300;
const STEP_TIMEOUT_MS = 120000;
const NODES_SHOWN_MAX = 5;
let refresh = () => {};
let cluster = null;
let walk = null; // {steps, done, key, place, running}, and what the steps note for each other.
let walkThatAdded = null; // The last walk that added a node.

/** `onStep` is called when a step has changed the cluster. */
export function setUpWalk(onStep) {
  refresh = onStep;
  byId("walk-start").addEventListener("click", () => {
    walk = { steps: stepsFor(cluster), done: 0, cluster: () => cluster };
    advance(walk);
  });
  byId("walk-next").addEventListener("click", () => (walk.done < walk.steps.length ? advance(walk) : leave()));
  byId("walk-skip").addEventListener("click", () => {
    walk.steps = walk.steps.filter((step) => step.topic !== walk.steps[walk.done].topic);
    say(byId("walk-result"), "");
    drawControls();
  });
  byId("walk-leave").addEventListener("click", leave);
  addEventListener("pagehide", leave);
}

/** Call this after each poll of a cluster of `quorate up`. */
export async function drawWalk(newCluster) {
  cluster = newCluster;
  byId("walk").hidden = false;
  const obstacle =
    cluster.members.length < 2
      ? "The walk needs at least two nodes."
      : cluster.network.faults.length || cluster.members.some(({ report }) => report.state !== "up")
        ? "The walk begins when all nodes are up and connected."
        : "";
  byId("walk-start").disabled = Boolean(obstacle);
  byId("walk-obstacle").textContent = obstacle;
  const left = walkThatAdded ? leftBehind(walkThatAdded) : "";
  // Drawing it again would end the user's selection of its command.
  if (byId("walk-left").textContent !== left.replaceAll("`", "")) show(byId("walk-left"), left && prose(left));
  if (!walk) showPlace("walk-ring", null);
  else if (walk.key && !walk.running) await look(walk).catch(() => {}); // The next poll tries again.
}

async function look(own) {
  own.place = await whereOnAllSides(BUCKET, own.key);
  if (own !== walk) return;
  const { preference_list: replicas, fallbacks } = own.place;
  showPlace("walk-ring", own.place);
  // The node that is cut off comes last in every step, so that the cards keep their places.
  const shown = [...replicas, ...fallbacks.slice(0, Math.max(1, NODES_SHOWN_MAX - replicas.length))];
  drawCopies(
    "walk-copies",
    own.place,
    shown.sort((one, other) => (one === own.far) - (other === own.far)),
  );
  byId("walk-summary").textContent = own.place.summary;
}

async function advance(own) {
  const step = own.steps[own.done];
  own.running = true;
  say(byId("walk-result"), "");
  drawControls();
  byId("walk-title").focus({ preventScroll: true });
  try {
    await step.run(own, (holds) => until(own, holds));
    own.done += 1;
    if (own === walk) drawStep(step.explain(own), step.commands(own));
  } catch (error) {
    if (own === walk) say(byId("walk-result"), `This step has not finished: ${error.message}.`, true);
  }
  own.running = false;
  refresh();
  if (own !== walk) return endFaults(own); // The user has left while a fault was on its way.
  drawControls();
  byId("walk-next").focus({ preventScroll: true });
}

/** Keep showing the cart until `holds(place)` is true. Requests may fail while nodes come and go. */
async function until(own, holds) {
  const deadlineMs = performance.now() + STEP_TIMEOUT_MS;
  // Leaving ends a step, unless it changes members: the new node would keep waiting for its join.
  const isWanted = () => own === walk || own.steps[own.done].topic === "members";
  while (isWanted() && performance.now() < deadlineMs) {
    try {
      if (own.key) await look(own);
      if ((await holds(own.place)) && isWanted()) return;
    } catch (error) {
      if (error.status === undefined) throw error;
    }
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
  throw new Error("the nodes did not reach the expected state");
}

function drawStep({ title, text }, commands) {
  byId("walk-title").textContent = title;
  show(byId("walk-text"), prose(text));
  byId("walk-command").textContent = commands.join("\n");
  byId("walk-key").href = linkTo(BUCKET, walk.key);
}

function drawControls() {
  const { steps, done, running } = walk;
  byId("walk").dataset.step = done;
  byId("walk").dataset.phase = running ? "working" : "waiting";
  byId("walk-next").disabled = running;
  byId("walk-next").textContent = running
    ? "Working …"
    : done < steps.length
      ? `${steps[done].label(walk)} →`
      : "Finish";
  byId("walk-skip").hidden = !(byId("walk-result").textContent && steps[done]?.topic);
  show(
    byId("walk-progress"),
    steps.map(({ name }, at) =>
      h("li", { "aria-current": at === done - 1 && "step", class: at < done && "done" }, h("span", {}, name)),
    ),
  );
  if (done) return;
  byId("walk-title").textContent = "Storing a cart …";
  for (const id of ["walk-text", "walk-command", "walk-summary"]) show(byId(id));
}

function leave() {
  if (!walk) return;
  endFaults(walk);
  if (walk.added) walkThatAdded = walk;
  walk = null;
  byId("walk").dataset.phase = "idle";
  showPlace("walk-ring", null);
  byId("walk-start").focus({ preventScroll: true });
}
