// Describes the data that a change of a bucket's properties would destroy, as `quorate bucket set` does.

import { get } from "./api.js";
import { counted, duration, size } from "./dom.js";

const EVICTION_MARK = 0.9;

/** The bytes in a limit such as "20GB". Infinite if there is none, or if the node will refuse the text. */
function limitBytes(setting) {
  const found = /^([\d.]+) ?(?:([kmgt])(i?)b|b)?$/.exec(String(setting).toLowerCase());
  return (found && found[1] * (found[3] ? 1024 : 1000) ** ("kmgt".indexOf(found[2]) + 1)) || Infinity;
}

const covers = (name, bucket) => (name.endsWith("*") ? bucket.startsWith(name.slice(0, -1)) : name === bucket);

/** One sentence for each loss. In `changes`, null resets a property. */
export async function lossesOf(bucket, before, changes) {
  const page = await get("/v1/buckets");
  const { keys = 0, bytes = 0 } = page.buckets.find((one) => one.bucket === bucket) ?? {};
  const isUnknown = page.incomplete || (page.cursor && !keys);
  const after = { ...before };
  for (const [name, value] of Object.entries(changes)) after[name] = value ?? page.defaults[name];
  const losses = [];
  if (after.ttl && after.ttl < (before.ttl || Infinity) && (keys || isUnknown)) {
    losses.push(`Each key will expire ${duration(after.ttl)} after its next write, unless it has its own TTL.`);
  }
  const limit = limitBytes(after.max_size);
  const startsEvicting = changes.when_full === "evict";
  if (limit < (startsEvicting ? Infinity : limitBytes(before.max_size))) {
    const share = Math.round(100 * (1 - (EVICTION_MARK * limit) / bytes));
    const now = share > 0 ? `, about ${share} % of them now` : "";
    if (after.when_full === "evict") losses.push(`Old keys are deleted to stay below ${size(limit)}${now}.`);
    else if (bytes > limit) losses.push(`With a limit of ${size(limit)}, further writes are refused.`);
  }
  const undoS = startsEvicting && after.undo === page.defaults.undo ? 0 : after.undo || 0;
  const kept = page.undo?.find((one) => one.buckets.some((name) => covers(name, bucket)));
  if (kept && undoS < before.undo && (!undoS || kept.at_ms + 1000 * undoS <= Date.now())) {
    losses.push(`The ${kept.command} by user ${kept.user} can no longer be undone in this bucket.`);
  }
  return losses.length && keys ? [`The bucket has ${counted(keys, "key")}, ${size(bytes)} in all.`, ...losses] : losses;
}
