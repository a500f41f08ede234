// Sends the edits of a key, so that one that is repeated after an unknown outcome takes effect once.
// The condition of an edit fails once it has been applied. Only an append has none, so it carries an operation id.

import { entryPath, send } from "./api.js";
import { contentOf } from "./entry-types.js";
import { same } from "./names.js";
import { failureText, mayBeDone, REPEAT_ADVICE } from "./outcome.js";

const newOperationId = () => crypto.getRandomValues(new BigUint64Array(2)).join("-"); // `randomUUID` needs HTTPS.
const needsId = (edit) => edit.action === "append";

export const isRemoval = (edit) => edit.action === "delete" || edit.action === "remove" || edit.value === null;

/** Send an edit that was made from the fields `fieldIds`. Resolves to true if its operation id was used before. */
export async function sendEdit({ bucket, key, drafts }, edit, fieldIds) {
  const [fields, request] = [String(fieldIds), JSON.stringify([bucket, key, edit])];
  const earlier = drafts.unknownAttempts.get(fields);
  const isRepeat = earlier?.request === request;
  const operation = isRepeat ? earlier.operation : newOperationId();
  const headers = needsId(edit) ? { "Quorate-Operation": operation } : {};
  drafts.unknownAttempts.delete(fields);
  try {
    await send("POST", entryPath(bucket, key), { edit }, headers);
    return isRepeat && needsId(edit);
  } catch (error) {
    error.isRepeat = isRepeat;
    if (mayBeDone(error)) drafts.unknownAttempts.set(fields, { request, operation });
    throw error;
  }
}

/** If a node could not tell the outcome of an operation id, no repeat can. */
export function editFailureText(error, edit) {
  const isStuck = needsId(edit) && error.isRepeat && error.status === 504;
  return failureText(error, isStuck ? "If the key lacks your text, discard it and enter it again." : REPEAT_ADVICE);
}

/** True if this page of a key shows what `edit` was meant to achieve. */
export function showsEdit({ type, siblings, members, count }, edit) {
  const member = members.find((one) => (edit.id ? one.id === edit.id : same(one.name, edit.name)));
  if (edit.action === "delete") return type === "none";
  if (isRemoval(edit)) return !member && members.length === count;
  if (edit.action !== "save") return Boolean(member) && (member.value === null || same(member.value, edit.value));
  const [only, other] = siblings;
  return Boolean(only) && !other && only.content_type === edit.content_type && same(contentOf(only), edit.value);
}
