// Deletes all keys of a bucket, as `quorate bucket delete` does, or of all buckets, as FLUSHALL does.

import { get, segment } from "./api.js";
import { bucketPages } from "./bucket-list.js";
import { PERMANENT } from "./confirm.js";
import { counted, duration, size, sum } from "./dom.js";
import { isTable, shown, TABLES_BUCKET } from "./names.js";
import { call } from "./redis.js";
import { changeBuckets, namesText, undoText } from "./undo.js";

const ONE_VERSION = "A bucket keeps only one earlier version, the larger one";

const isFlushed = ({ bucket, properties }) => !isTable(bucket) && bucket !== TABLES_BUCKET && !properties.read_only;
const amountText = (buckets, isComplete) =>
  `${isComplete ? "about" : "at least"} ${counted(sum(buckets.map((one) => one.keys ?? 0)), "key")}, ${size(sum(buckets.map((one) => one.bytes ?? 0)))}`;
const undoableFor = (seconds) => `For ${duration(seconds)}, an admin can undo this in the Buckets view.`;

/** Ask, and then empty a bucket, unless it has another epoch by then. The element `result` shows the outcome. */
export const flushBucket = (bucket, result) =>
  changeBuckets(result, async () => {
    const { properties, epoch = 0 } = await get(`/v1/buckets/${segment(bucket)}`);
    const { buckets, complete } = JSON.parse(await call("KV.SIZES", "BUCKET", bucket));
    return {
      question: "Delete all keys of this bucket?",
      subject: `${shown(bucket)}: ${amountText(buckets, complete)}`,
      notes: ["The bucket keeps its properties.", ...(await bucketUndoNotes(bucket, properties))],
      action: "Delete all keys",
      command: ["KV.DROP", bucket, "EPOCH", String(epoch)],
      done: `Deleted all keys of ${shown(bucket)}.`,
    };
  });

export const flushAll = (result) =>
  changeBuckets(result, async () => {
    let list;
    for await (const longer of bucketPages()) list = longer;
    const buckets = list.buckets.filter((one) => one.keys && isFlushed(one));
    return {
      question: "Delete all keys of all buckets?",
      subject: `${namesText(buckets.map((one) => one.bucket)) || "No bucket"}: ${amountText(buckets, !list.cursor && !list.incomplete)}`,
      notes: ["Tables and read-only buckets stay as they are.", ...allUndoNotes(list)],
      action: "Delete all keys",
      command: ["FLUSHALL"],
      done: "Deleted all keys of all buckets.",
    };
  });

/** Sentences that say whether a flush of this bucket, or of all if it is undefined, can be undone. */
export async function undoNotes(bucket) {
  if (bucket === undefined) return allUndoNotes(await get("/v1/buckets?configured=true"));
  return bucketUndoNotes(bucket, (await get(`/v1/buckets/${segment(bucket)}`)).properties);
}

async function bucketUndoNotes(bucket, { undo }) {
  if (!undo) return [PERMANENT];
  // The node refuses the preview if the bucket keeps no earlier version.
  const kept = await call("KV.UNDO", bucket).then(JSON.parse, (error) => {
    if (error.status !== undefined) throw error;
  });
  if (!kept?.returned_keys) return [undoableFor(undo)];
  const keys = counted(kept.returned_keys, "key");
  if (!kept.undoes) return [undoableFor(undo), `It discards the ${keys} from before the last load or restore.`];
  return [
    `${ONE_VERSION}, and this bucket has ${keys} from before ${undoText(kept.undoes)}.`,
    `If those are larger, this cannot be undone. Otherwise it discards them, and can be undone for ${duration(undo)}.`,
  ];
}

function allUndoNotes({ buckets, defaults, undo: undos = [] }) {
  const flushed = buckets.filter(isFlushed);
  const named = (isUndoable) =>
    namesText(flushed.filter((one) => Boolean(one.properties.undo) === isUndoable).map((one) => one.bucket));
  const periods = [defaults.undo, ...flushed.map((one) => one.properties.undo)].filter(Boolean);
  if (!periods.length) return [PERMANENT];
  return [
    undoableFor(Math.min(...periods)),
    defaults.undo
      ? named(false) && `But it cannot be undone in ${named(false)}, because of undo=0.`
      : `But it can be undone only in ${named(true)}. The other buckets have undo=0.`,
    undos.length > 0 && `${ONE_VERSION}. So either this, or ${undoText(undos[0])}, may become permanent.`,
  ].filter(Boolean);
}
