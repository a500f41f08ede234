// The flushes and deletions that can be undone, and undoing one, as `quorate bucket rollback --id` does.

import { confirmedCurrent } from "./confirm.js";
import { byId, counted, duration, h, number, say } from "./dom.js";
import { button } from "./fields.js";
import { refresh, updateTable } from "./follow.js";
import { shown } from "./names.js";
import { failureText } from "./outcome.js";
import { call } from "./redis.js";

const NAMES_MAX = 5;
const ALL_BUCKETS = "";
let isBusy = false;

const time = (unixMs) => new Date(unixMs).toLocaleString("en-GB");

export const namesText = (names) =>
  names.slice(0, NAMES_MAX).map(shown).join(", ") +
  (names.length > NAMES_MAX ? ` and ${number(names.length - NAMES_MAX)} more` : "");

export const undoText = ({ command, buckets, user, at_ms: atMs }) =>
  `the ${command}${buckets.includes("*") ? "" : ` of ${namesText(buckets)}`}${user && ` by user ${user}`} at ${time(atMs)}`;

/** Confirm the question from `describe()`, run its `command`, and report its `done` in the element `result`. */
export async function changeBuckets(result, describe) {
  if (isBusy) return;
  isBusy = true;
  say(result, "");
  const plan = await confirmedCurrent(describe).catch((error) => say(result, `Not done: ${error.message}.`, true));
  try {
    if (!plan) return;
    say(result, "Working …");
    const reply = await call(...plan.command);
    const { unreached = [] } = typeof reply === "string" ? JSON.parse(reply) : {};
    const warning = ` A node that is cut off shows the old keys until it reconnects: ${unreached.join(", ")}.`;
    say(result, plan.done + (unreached.length ? warning : ""));
  } catch (error) {
    // The text of an error reply says whether the change may have happened.
    say(result, error.status === undefined ? error.message : failureText(error, "Check the bucket's keys."), true);
  } finally {
    isBusy = false;
    refresh();
  }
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
        button(`undo-${one.id}`, "Undo …", () => changeBuckets(byId("buckets-result"), () => describeUndo(one.id))),
      ),
    );
  byId("undo-card").hidden = !undos.length;
  updateTable(byId("undo-list"), ["command", "buckets", "keys", "by", "at", "until", "id", ""], undos.map(row));
}

async function describeUndo(id) {
  const preview = JSON.parse(await call("KV.UNDO", ALL_BUCKETS, String(id)));
  const { undoes, complete, lost = [], left_out: leftOut } = preview;
  const keys = (count) =>
    complete ? counted(count, "key") : count ? `at least ${counted(count, "key")}` : "an unknown number of keys";
  const change = undoes ? undoText(undoes) : "the last load or restore";
  const kept = undoes
    ? ` For ${duration((undoes.until_ms - undoes.at_ms) / 1000)}, undoing the rollback brings those back.`
    : "";
  return {
    question: `Undo ${change}?`,
    notes: [
      `This returns ${keys(preview.returned_keys)}${preview.buckets.length ? ` in ${namesText(preview.buckets)}` : ""}.`,
      (preview.hidden_keys > 0 || !complete) &&
        `It hides all that are live there now: ${keys(preview.hidden_keys)}.${kept}`,
      preview.flushed_again && "A later flush or deletion of these buckets cannot be undone. Its keys do not return.",
      leftOut.length > 0 && `These buckets keep no keys from that flush, and stay as they are: ${namesText(leftOut)}.`,
      ...lost.slice(0, NAMES_MAX).map((text) => `Warning: ${text}.`),
    ].filter(Boolean),
    action: "Undo",
    command: ["KV.SWAP", "ROLLBACK", ALL_BUCKETS, String(id)],
    done: `Undid ${change}.`,
  };
}
