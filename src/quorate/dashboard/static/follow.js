// Keeps views current: repeats their reads while they are visible, and redraws only what differs.

import { byId, show, table } from "./dom.js";

const PAUSE_FACTOR = 10; // A costly read is repeated less often.
const PAUSE_MS_MAX = 60000;
const followers = [];

/** Repeat `step` while the view `name` is visible, at least `pauseMs` apart. `step` reports its own errors. */
export function follow(name, pauseMs, step) {
  const follower = { isDue: false, wake: () => {} };
  followers.push(follower);
  const rest = (restMs) =>
    new Promise((resolve) => {
      follower.wake = resolve;
      setTimeout(resolve, restMs);
    });
  const repeat = async () => {
    // A logout removes the views.
    for (let restMs = pauseMs; byId(`view-${name}`); ) {
      if (!follower.isDue) await rest(restMs);
      follower.isDue = false;
      const beganMs = performance.now();
      if (!document.hidden && byId(`view-${name}`)?.hidden === false) await step().catch(reportError);
      restMs = Math.min(PAUSE_MS_MAX, Math.max(pauseMs, PAUSE_FACTOR * (performance.now() - beganMs)));
    }
  };
  repeat();
}

/** Repeat the reads of the visible view now, because the data has changed. */
export function refresh() {
  for (const follower of followers) {
    follower.isDue = true;
    follower.wake();
  }
}

document.addEventListener("visibilitychange", refresh);

/** True if the user lacks a right. Such a read is not repeated, because each refusal goes to the audit log. */
export const isForbidden = (error) =>
  [401, 403].includes(error?.status) || Boolean(error?.document?.__type?.endsWith("AccessDeniedException"));

/** Like `show`, but an element stays if its attributes do, so that a redraw swallows no click or selection. Its event
 * handlers stay too: put what they depend on into an attribute. */
export const update = (parent, ...children) => updateWith(parent, (fresh) => show(fresh, ...children));

/** The same for `table`. */
export const updateTable = (parent, ...contents) => updateWith(parent, (fresh) => table(fresh, ...contents));

function updateWith(parent, fill) {
  const focused = parent.contains(document.activeElement) ? document.activeElement.id : "";
  const fresh = parent.cloneNode();
  fill(fresh);
  patchChildren(parent, fresh);
  if (focused) byId(focused)?.focus({ preventScroll: true });
}

function patchChildren(old, fresh) {
  const [before, after] = [[...old.childNodes], [...fresh.childNodes]];
  for (const [at, node] of before.entries()) {
    if (!after[at]) node.remove();
    else if (!node.cloneNode().isEqualNode(after[at].cloneNode())) node.replaceWith(after[at]);
    else if (node instanceof Element) patchChildren(node, after[at]);
  }
  old.append(...after.slice(before.length));
}
