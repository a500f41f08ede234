// The dialog that asks before data is destroyed or hidden.

import { byId, h, show } from "./dom.js";

export const PERMANENT = "This cannot be undone, except from a backup.";

/** Resolves to true if the user agrees. `subject` names the data, and `notes` are sentences about the consequences. */
export function confirmed({ question, subject = "", notes = [], action = "Delete" }) {
  const dialog = byId("confirm");
  byId("confirm-title").textContent = question;
  byId("confirm-subject").textContent = subject;
  show(
    byId("confirm-notes"),
    notes.map((note) => h("p", {}, note)),
  );
  byId("confirm-yes").textContent = action;
  dialog.showModal();
  return new Promise((resolve) => {
    const answer = (yes) => () => {
      dialog.close();
      resolve(yes);
    };
    byId("confirm-yes").onclick = answer(true);
    byId("confirm-no").onclick = dialog.oncancel = answer(false);
  });
}

/** Ask with the question that `describe()` reads from the nodes, and resolve to it, or to null if the user declines.
 * If it is outdated by then, ask again, but only once: a busy bucket never stops changing. */
export async function confirmedCurrent(describe) {
  const first = await describe();
  if (!(await confirmed(first))) return null;
  const second = await describe();
  if (JSON.stringify(first) === JSON.stringify(second)) return first;
  const notes = ["The data has changed while you were deciding, so nothing has been done yet.", ...second.notes];
  return (await confirmed({ ...second, notes })) ? second : null;
}
