// The dialog that asks before data is destroyed or hidden, and the one way in which the page changes buckets and members:
// it gets the node's preview of a request, shows that, and sends the same request. The node refuses if more is at stake
// by then.

import { byId, h, prose, say, show } from "./dom.js";
import { refresh } from "./follow.js";
import { failureText } from "./outcome.js";

export const PERMANENT = "This cannot be undone, except from a backup.";
const OUTDATED = "Something has changed while you were deciding, so nothing has been done yet.";
const busyResults = new Set();
let lastQuestion = Promise.resolve();

/** Resolves to true if the user agrees. `subject` names the data, and `notes` are sentences or elements. */
export const confirmed = async (question) => (await ask(question)) === "yes";

/** Resolves to the dialog's `returnValue`. A question waits until the one before it is answered. */
function ask(question) {
  lastQuestion = lastQuestion.then(() => open(question));
  return lastQuestion;
}

function open({ question, subject = "", notes = [], action = "Delete", isBlocked = false, isDangerous = true }) {
  const dialog = byId("confirm");
  byId("confirm-title").textContent = question;
  byId("confirm-subject").textContent = subject;
  show(
    byId("confirm-notes"),
    notes.map((note) => (typeof note === "string" ? h("p", {}, note) : note)),
  );
  Object.assign(byId("confirm-yes"), {
    textContent: action,
    disabled: isBlocked,
    className: isDangerous ? "danger solid" : "",
    // The second half of a double click must not answer a question that has only just appeared.
    onclick: (event) => event.detail > 1 || dialog.close("yes"),
  });
  byId("confirm-no").onclick = () => dialog.close();
  const focused = document.activeElement;
  focused.blur(); // Otherwise Chromium returns the focus to a text field without a caret.
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      focused.focus({ preventScroll: true });
      resolve(dialog.returnValue);
    };
  });
}

/**
 * Show the preview of `request` if there is anything to show, and send it if the user agrees. Resolves to
 * `{preview, reply}`, or to null if the user declines.
 *
 * A request has the functions `preview(flags, outdatedId)` and `commit(preview, flags)`, and the texts of `confirmed`.
 * `details(preview)` may add elements. `flagLabels` describes the flags that a preview may offer in its `options`. Only
 * the user sets one, and then sees a new preview. Its value is true, unless the preview has a field of its name.
 */
export async function sendConfirmed(request) {
  let flags = {};
  let outdatedId;
  for (;;) {
    const preview = await request.preview(flags, outdatedId).catch(unsent);
    const { warnings, blocked = [] } = preview;
    const notes = notesOf(request, preview, flags);
    if (outdatedId !== undefined) notes.unshift(OUTDATED);
    const looks = { isBlocked: blocked.length > 0, isDangerous: warnings.length > 0 };
    const answer = notes.length ? await ask({ ...request, ...looks, notes }) : "yes";
    if (!answer) return null;
    if (answer !== "yes") {
      flags = answer in flags ? flagsBefore(answer, flags) : { ...flags, [answer]: preview[answer] ?? true };
      outdatedId = undefined;
      continue;
    }
    try {
      return { preview, reply: await request.commit(preview, flags) };
    } catch (error) {
      if (error.document?.code !== "preview-outdated") throw error;
      outdatedId = preview.id;
    }
  }
}

/** Clearing a flag also clears those that were set after it, because they may depend on it. */
const flagsBefore = (name, flags) =>
  Object.fromEntries(Object.entries(flags).slice(0, Object.keys(flags).indexOf(name)));

function notesOf({ details, flagLabels = {} }, preview, flags) {
  const { warnings, blocked = [], consequences = [], options = [] } = preview;
  const paragraph = (look) => (text) => h("p", { class: look }, prose(`${text.replace(/\.$/, "")}.`));
  const checkbox = ([name, label]) => {
    const on = { change: () => byId("confirm").close(name) };
    const box = h("input", { type: "checkbox", id: `confirm-flag-${name}`, checked: name in flags, on });
    return h("p", {}, h("label", { class: "check" }, box, label));
  };
  return [
    ...[...blocked, ...warnings].map(paragraph("error")),
    ...consequences.map(paragraph()),
    ...(details?.(preview) ?? []),
    ...Object.entries(flagLabels)
      .filter(([name]) => name in flags || options.includes(name))
      .map(checkbox),
  ];
}

/** A failed read means that the change was not sent, whatever its status. */
export function unsent(error) {
  throw new Error(messageOf(error));
}

const messageOf = ({ message, document }) =>
  document?.missing?.length ? `${message} (no answer from ${document.missing.join(", ")})` : message;

/** Run `sendConfirmed`, and report in the element `result`. `done(sent)` words a success, and `check` is as for
 * `failureText`. */
export async function perform(result, request) {
  if (busyResults.has(result)) return;
  busyResults.add(result);
  say(result, "Working …");
  try {
    const sent = await sendConfirmed(request);
    say(result, sent ? await request.done(sent) : "");
  } catch (error) {
    say(result, failureText(error, request.check), true);
  } finally {
    busyResults.delete(result);
    refresh();
  }
}
