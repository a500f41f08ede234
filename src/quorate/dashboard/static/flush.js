// Deletes all keys of a bucket, as `quorate bucket delete` does, or of all buckets, as FLUSHALL does.

import { perform } from "./confirm.js";
import { shown } from "./names.js";
import { commandRequest } from "./redis.js";
import { CHECK_KEYS, unreachedText } from "./undo.js";

const flush = (result, command, question, subject, doneText) =>
  perform(result, {
    ...commandRequest(command),
    question,
    subject,
    action: "Delete all keys",
    check: CHECK_KEYS,
    done: ({ preview, reply }) =>
      preview.warnings.length ? doneText + unreachedText(reply) : "There were no keys to delete.",
  });

/** The element `result` shows the outcome. */
export const flushBucket = (bucket, result) =>
  flush(
    result,
    ["KV.DROP", bucket],
    "Delete all keys of this bucket?",
    shown(bucket),
    `Deleted all keys of ${shown(bucket)}.`,
  );

export const flushAll = (result) =>
  flush(
    result,
    ["FLUSHALL"],
    "Delete the keys of all buckets that you may write?",
    "",
    "Deleted the keys of all buckets that you may write. Tables and read-only buckets keep theirs.",
  );
