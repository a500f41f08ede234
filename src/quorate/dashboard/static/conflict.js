// Shows a conflict: the stored value has changed beneath the user's text. Every editor refuses the first Save after
// such a change, and shows the value in full. Only a further Save replaces it.

import { h } from "./dom.js";
import { asText, button } from "./fields.js";

const WORD_PART = /[\p{L}\p{N}\p{Cs}]/u; // Cs is half of a surrogate pair.
const CONTEXT_PX = 40;

// A double click or a held key would be that further Save, before the user has read anything.
for (const type of ["click", "keydown"]) addEventListener(type, ignoreRepeatedSave, { capture: true });

function ignoreRepeatedSave(event) {
  const isSecondClick = event.detail > 1 && event.target.matches("button:not(.quiet, .danger)");
  if ((isSecondClick || (event.repeat && event.key === "Enter")) && event.target.closest("#entry, #item")) {
    event.preventDefault();
    event.stopPropagation();
  }
}

/** An element with the whole `stored` value, which is undefined if it has been deleted. It marks what differs from the
 * `original`, which the user began with. `discard` drops the user's text. */
export function conflictView({ label, stored, original, discard }) {
  const { text, binary } = asText(stored ?? "");
  const state = stored === undefined ? "has been deleted." : text ? "has changed to:" : "is now empty.";
  return h(
    "div",
    { class: "stored conflict", role: "group", "aria-label": "Conflict" },
    h("p", {}, `The ${label}${binary ? " (base64)" : ""} ${state}`),
    text && withChangeMarked(text, asText(original).text),
    h("p", {}, "Saving replaces this with your version. ", button(null, "Discard your version", discard, "link")),
  );
}

/** The text, scrolled to the words between its first and its last difference from `original`. */
function withChangeMarked(text, original) {
  let [begin, end] = [0, text.length];
  while (begin < end && text[begin] === original[begin]) begin += 1;
  const shift = original.length - text.length;
  while (end > begin && end + shift > begin && text[end - 1] === original[end - 1 + shift]) end -= 1;
  while (WORD_PART.test(text[begin - 1] ?? "") && WORD_PART.test(text[begin] ?? "")) begin -= 1;
  while (WORD_PART.test(text[end - 1] ?? "") && WORD_PART.test(text[end] ?? "")) end += 1;
  const mark = h("mark", {}, text.slice(begin, end));
  const element = h("pre", { tabindex: 0 }, text.slice(0, begin), mark, text.slice(end));
  queueMicrotask(() => element.scrollTo({ top: mark.offsetTop - CONTEXT_PX })); // By then it is in the page.
  return element;
}

export const revealConflict = (element) => element?.scrollIntoView({ block: "center" });

/** Why a write to `subject` was refused with `error`. `changes` are sentences. */
export const conflictText = (error, subject, changes) =>
  [
    refusedText(error, `the ${subject} has changed since it was shown.`),
    ...changes,
    "Check the current version, and try again.",
  ].join(" ");

/** A repeat may have been refused because its first attempt has succeeded. */
export const refusedText = ({ isRepeat }, reason) =>
  isRepeat ? `Not repeated: ${reason} Your earlier attempt may be the cause.` : `Not done: ${reason}`;
