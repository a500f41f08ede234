// The card with the open key's replicas.

import { where, whereOnAllSides } from "./api.js";
import { drawCopies, pauseAfter } from "./copies.js";
import { byId, say } from "./dom.js";
import { isLocal } from "./local.js";
import { showPlace } from "./ring.js";

const RETRY_MS = 1000;
let current = null; // {bucket, key}. Replies for another one are dropped.

export function hideReplicas() {
  current = null;
  byId("replicas-card").hidden = true;
}

/** Show the key's copies, and keep them current while they are visible. */
export function showReplicas(bucket, key) {
  current = { bucket, key };
  followReplicas(current);
}

async function followReplicas(own) {
  let pauseMs = RETRY_MS;
  if (!document.hidden && byId("view-data")?.hidden === false) {
    const place = await (isLocal() ? whereOnAllSides : where)(own.bucket, own.key).catch((error) => error);
    if (own !== current) return;
    if (place instanceof Error) {
      say(byId("replicas-agreement"), `The replicas cannot be read: ${place.message}.`, true);
      if (place.status >= 400 && place.status < 500) return; // Each refusal goes to the audit log.
    } else {
      byId("replicas-card").hidden = false;
      showPlace("replicas-ring", place);
      drawCopies("replicas", place);
      say(byId("replicas-agreement"), place.summary);
      pauseMs = pauseAfter(place);
    }
  }
  setTimeout(() => own === current && followReplicas(own), pauseMs);
}
