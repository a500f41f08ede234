// The flushes and deletions that can be undone, and undoing one, as `quorate bucket rollback --id` does.

import { perform } from "./confirm.js";
import { byId, h, number } from "./dom.js";
import { button } from "./fields.js";
import { updateTable } from "./follow.js";
import { shown } from "./names.js";
import { commandRequest } from "./redis.js";

export const CHECK_KEYS = "Check the bucket's keys.";
const NAMES_MAX = 5;
const ALL_BUCKETS = "";

const time = (unixMs) => new Date(unixMs).toLocaleString("en-GB");

const namesText = (names) =>
  names.slice(0, NAMES_MAX).map(shown).join(", ") +
  (names.length > NAMES_MAX ? ` and ${number(names.length - NAMES_MAX)} more` : "");

const undoText = ({ command, buckets, user, at_ms: atMs }) =>
  `the ${command}${buckets.includes("*") ? "" : ` of ${namesText(buckets)}`}${user && ` by user ${user}`} at ${time(atMs)}`;

/** A sentence about the nodes that a deletion or rollback has not reached, if its `reply` names any. */
export function unreachedText(reply) {
  const { unreached = [] } = typeof reply === "string" ? JSON.parse(reply) : {};
  return unreached.length
    ? ` A node that is cut off shows the old keys until it reconnects: ${unreached.join(", ")}.`
    : "";
}

export function drawUndos(undos) {
  const row = (one) =>
    h(
      "tr",
      { data: { id: one.id } },
      h("th", { scope: "row" }, one.command),
      h("td", { class: "text" }, one.buckets.includes("*") ? "all" : namesText(one.buckets)),
      h("td", {}, number(one.keys)),
      h("td", { class: "text" }, one.user, one.address && ` from ${one.address}`),
      h("td", {}, time(one.at_ms)),
      h("td", {}, time(one.until_ms)),
      h("td", {}, String(one.id)),
      h(
        "td",
        {},
        button(`undo-${one.id}`, "Undo …", () => undo(one)),
      ),
    );
  byId("undo-card").hidden = !undos.length;
  updateTable(byId("undo-list"), ["command", "buckets", "keys", "by", "at", "until", "id", ""], undos.map(row));
}

const undo = (change) =>
  perform(byId("buckets-result"), {
    ...commandRequest(["KV.SWAP", "ROLLBACK", ALL_BUCKETS, String(change.id)]),
    question: `Undo ${undoText(change)}?`,
    action: "Undo",
    check: CHECK_KEYS,
    done: ({ reply }) => `Undid ${undoText(change)}.${unreachedText(reply)}`,
  });
