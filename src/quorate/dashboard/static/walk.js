// The guided walk of `quorate up`: keeps looking at the nodes, shows where the story stands, and offers its next step.

import { drawCopies } from "./copies.js";
import { byId, h, prose, say, show } from "./dom.js";
import { actOn } from "./local.js";
import { linkTo } from "./names.js";
import { showPlace } from "./ring.js";
import { afterWaiting, locate } from "./walk-position.js";
import { BUCKET, findUnusedKey, isMember, observe, readNotes, writeNotes } from "./walk-scene.js";
import { depart, fitsCut, hasCandidate, stepsFor, store, wipe } from "./walk-steps.js";

const WAITING_POLL_MS = 300;
const NODES_SHOWN_MAX = 5;
let refresh = () => {};
let cluster = null;
let scene = null; // Null while no walk runs.
let position = null;
let queue = Promise.resolve(); // Looks and clicks take turns, so that no step rests on an outdated look.
let isLookQueued = false;
const clicks = new Set(); // The buttons whose work has not ended.
let storesWhenReady = false; // A click on Start also takes the first step.
let waitingSinceMs = null;
let timer = 0;

/** `onStep` is called when a step has changed the cluster. */
export function setUpWalk(onStep) {
  refresh = onStep;
  const works = { start: restart, restart, next: takeOffer, skip: skipWipe, finish: leave, leave };
  for (const [name, work] of Object.entries(works))
    byId(`walk-${name}`).addEventListener("click", () => onClick(name, work));
}

/** The node that is cut off as part of the story, if any. */
export const nodeCutByWalk = () => (scene?.isCut && scene.firstCut.request.unix_ms === scene.cutMs ? scene.far : null);

/** Call this after each poll of a cluster of `quorate up`. */
export function followWalk(newCluster = cluster) {
  cluster = newCluster;
  if (isLookQueued || clicks.size) return;
  isLookQueued = true;
  enqueue(() => {
    isLookQueued = false;
    return look();
  });
}

function enqueue(work) {
  queue = queue.then(work).catch(reportError);
}

function onClick(name, work) {
  if (clicks.has(name)) return;
  const offered = offerOf(position);
  clicks.add(name);
  say(byId("walk-result"), "");
  draw();
  byId("walk-title").focus({ preventScroll: true });
  enqueue(async () => {
    await look()
      .then(() => work(offered))
      .catch((error) => say(byId("walk-result"), `That did not work: ${error.message}.`, true));
    clicks.delete(name);
    waitingSinceMs = null;
    refresh();
    await look();
  });
}

async function look() {
  clearTimeout(timer);
  const [notes, titleBefore] = [readNotes(cluster), position?.title];
  try {
    scene = notes.key ? await observe(notes) : null;
    position = scene && locate(scene);
    if (scene && fitsCut(scene)) scene.cutMs = scene.firstCut.request.unix_ms;
    if (scene && readNotes(cluster).key === scene.key)
      note({ added: scene.added, joined: scene.joined, cutMs: scene.cutMs });
  } catch (error) {
    if (error.status === undefined) reportError(error);
    position = { phase: "waiting", reason: error.message }; // Requests may fail while nodes come and go.
  }
  waitingSinceMs = position?.phase === "waiting" ? (waitingSinceMs ?? performance.now()) : null;
  if (waitingSinceMs !== null) position = afterWaiting(position, performance.now() - waitingSinceMs);
  if (titleBefore && titleBefore !== position?.title) say(byId("walk-result"), "");
  draw();
  if (position?.phase === "waiting") {
    if (byId("walk").offsetParent && !document.hidden) timer = setTimeout(followWalk, WAITING_POLL_MS);
  } else if (storesWhenReady) {
    storesWhenReady = false;
    if (position?.next === store && !clicks.size) onClick("next", takeOffer);
  }
}

const note = (changes) => writeNotes(cluster, { ...readNotes(cluster), ...changes });

const offerOf = (at) => (["lost", "stalled"].includes(at?.phase) ? "Restart the walk" : at?.next?.label(scene));

/** If the nodes have moved on since the button was drawn, the walk only shows their new state. */
async function takeOffer(offered) {
  if (!offered || offered !== offerOf(position)) return;
  await (position.next ? position.next.run(scene) : restart());
}

async function skipWipe() {
  note({ skipsWipe: true });
}

async function restart() {
  await leave();
  note({ key: await findUnusedKey() });
  storesWhenReady = true;
}

/** End the story's cut, and stop a node that has not joined. A member has data, so its removal is left to the user. */
async function leave() {
  if (nodeCutByWalk()) await actOn(scene.far, "heal");
  if (scene && hasCandidate(scene)) await actOn(scene.added, "kill");
  writeNotes(cluster, { leftover: scene && isMember(scene, scene.added) ? scene.added : readNotes(cluster).leftover });
  for (const id of ["walk-title", "walk-text", "walk-progress", "walk-summary"]) show(byId(id));
}

function draw() {
  const card = byId("walk");
  const phase = clicks.size ? "waiting" : (position?.phase ?? "idle");
  const hasMovedOn = card.dataset.phase !== phase;
  card.hidden = false;
  card.dataset.phase = phase;
  if (phase === "idle") drawIntroduction();
  else drawControls(phase);
  if (position) drawStory();
  if (scene) drawScene();
  // The title holds the focus while the buttons are disabled.
  if (hasMovedOn && document.activeElement === byId("walk-title") && phase !== "waiting")
    byId(!position ? "walk-start" : position.step?.mayFinish ? "walk-finish" : "walk-next").focus({
      preventScroll: true,
    });
}

/** Replacing an equal text would end the user's selection, and a screen reader would repeat it. */
function write(id, text) {
  if (byId(id).textContent !== text.replaceAll("`", "")) show(byId(id), text && prose(text));
}

function drawIntroduction() {
  const isTooSmall = cluster.members.length < 2;
  byId("walk-start").disabled = isTooSmall;
  write("walk-obstacle", isTooSmall ? "The walk needs at least two nodes." : byId("walk-result").textContent);
  const { leftover } = readNotes(cluster);
  const isLeftOver = isMember({ cluster }, leftover);
  if (leftover && !isLeftOver) note({ leftover: undefined });
  const [removal] = depart.commands({ cluster, added: leftover });
  write("walk-left", isLeftOver ? `${leftover} stays in the cluster. To remove it, run \`${removal}\`.` : "");
  showPlace("walk-ring", null);
}

function drawControls(phase) {
  const isWaiting = phase === "waiting";
  const offer = isWaiting ? "Working …" : offerOf(position) && `${offerOf(position)} →`;
  const mayFinish = !isWaiting && Boolean(position.step?.mayFinish);
  write("walk-next", offer ?? "");
  Object.assign(byId("walk-next"), { hidden: !offer, disabled: isWaiting, className: mayFinish ? "quiet" : "" });
  byId("walk-finish").hidden = !mayFinish;
  byId("walk-skip").hidden = isWaiting || position.next !== wipe;
  write("walk-status", position?.reason ? `Waiting: ${position.reason}.` : "");
  write("walk-command", (!isWaiting && position.next?.commands(scene).join("\n")) || "");
}

function drawScene() {
  const { place, far, key } = scene;
  const { preference_list: replicas, fallbacks } = place;
  showPlace("walk-ring", place);
  // The node that is cut off comes last in every step, so that the cards keep their places.
  const shown = [...replicas, ...fallbacks.slice(0, Math.max(1, NODES_SHOWN_MAX - replicas.length))];
  shown.sort((one, other) => (one === far) - (other === far));
  drawCopies("walk-copies", place, shown);
  write("walk-summary", place.summary);
  byId("walk-key").href = linkTo(BUCKET, key);
}

function drawStory() {
  // While the nodes work, the last text stays.
  write("walk-title", position.title ?? (byId("walk-title").textContent || "The nodes are at work"));
  if (position.text) write("walk-text", position.text);
  if (position.step) drawProgress(stepsFor(scene), position.step);
}

function drawProgress(steps, reached) {
  const done = steps.indexOf(reached);
  byId("walk").dataset.step = done;
  show(
    byId("walk-progress"),
    steps.map(
      ({ name }, at) =>
        name && h("li", { "aria-current": at === done && "step", class: at <= done && "done" }, h("span", {}, name)),
    ),
  );
}
