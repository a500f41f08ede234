// What the user has typed into a key's fields, and not saved. It outlasts redraws, and visits to other keys.

import { conflictView, revealConflict } from "./conflict.js";
import { h, show } from "./dom.js";
import { asText, button } from "./fields.js";
import { equal } from "./json.js";
import { linkTo } from "./names.js";

const byKey = new Map();

addEventListener("beforeunload", (event) => {
  if ([...byKey.values()].some((drafts) => drafts.size)) event.preventDefault();
});

/** Without a key, these are the drafts of the bucket's form for a new key. */
export function draftsOf(bucket, key) {
  for (const [id, drafts] of byKey) if (!drafts.size) byKey.delete(id);
  const id = linkTo(bucket, key);
  if (!byKey.has(id)) byKey.set(id, new Drafts());
  return byKey.get(id);
}

class Drafts {
  /** The edits whose outcome is unknown, by the fields that they were made from (`entry-writes.js`). */
  unknownAttempts = new Map();
  /** By field: `{label, value, original, stored, saved, isOvertaken}`. The user began with `original`, and means to
   * replace `stored`. `saved` is an earlier text of theirs, which was saved while they typed on. */
  #drafts = new Map();
  /** The fields of the latest drawing: `{label, original, stored}`. */
  #fields = new Map();
  #conflicts = new Map();
  #summary = h("div", { id: "unsaved", class: "editor part" });
  #redraw = () => {};

  get size() {
    return this.#drafts.size;
  }

  has(id) {
    return this.#drafts.has(id);
  }

  clear() {
    this.#drafts.clear();
    this.unknownAttempts.clear();
  }

  /** Begin a drawing. `redraw` repeats it. */
  begin(redraw) {
    this.#fields.clear();
    this.#conflicts.clear();
    this.#redraw = redraw;
  }

  /** Make a field with `make(value)`, and keep its edits. It starts with `initial`, and replaces `stored`.
   * The result also has a `conflict`, which shows the stored value if that has changed beneath the user's text. */
  bind({ id, label, initial = "", stored = initial }, make) {
    this.#fields.set(id, { label, original: initial, stored });
    const draft = this.#drafts.get(id);
    if (draft && equal(draft.saved, stored)) draft.stored = stored;
    if (draft && equal(draft.value, stored)) this.#drafts.delete(id);
    else if (draft) Object.assign(draft, { label, isOvertaken: draft.isOvertaken || this.#isOutdated(id) });
    const made = make(draft?.value ?? initial);
    made.area.dataset.draft = id;
    made.area.addEventListener("input", () => this.set(id, equal(made.read(), initial) ? null : made.read()));
    const discard = () => {
      this.#drafts.delete(id);
      this.#redraw();
    };
    if (this.#drafts.get(id)?.isOvertaken && stored === initial)
      this.#conflicts.set(id, conflictView({ label, stored, original: draft.original, discard }));
    return { ...made, conflict: this.#conflicts.get(id) };
  }

  /** Set the value of a field in the latest drawing. Null reverts it. */
  set(id, value) {
    if (value === null) this.#drafts.delete(id);
    else this.#drafts.set(id, { ...this.#fields.get(id), ...this.#drafts.get(id), value });
    this.summary();
  }

  #isOutdated(id) {
    return this.has(id) && this.#fields.has(id) && !equal(this.#drafts.get(id).stored, this.#fields.get(id).stored);
  }

  /** The labels of those fields whose stored value has changed since the user began to type. */
  outdated(ids) {
    return ids.filter((id) => this.#isOutdated(id)).map((id) => this.#drafts.get(id).label);
  }

  /** Bring into sight what these fields store now. The next Save may replace that. */
  revealConflicts(ids) {
    for (const id of ids.filter((one) => this.#isOutdated(one))) {
      revealConflict(this.#conflicts.get(id));
      this.#drafts.get(id).stored = this.#fields.get(id).stored;
    }
  }

  /** Call this when the fields are sent, and its result once they are saved. Text that is typed in between stays. */
  sending(ids) {
    const sent = ids.map((id) => [id, this.#drafts.get(id)]);
    return () => {
      for (const [id, draft] of sent) {
        if (this.#drafts.get(id) === draft) this.#drafts.delete(id);
        else if (this.has(id)) this.#drafts.get(id).saved = draft?.value;
      }
    };
  }

  /** An element that lists the drafts. It shows the text of those whose field is gone, or on another page. */
  summary() {
    const drafts = [...this.#drafts];
    const discard = () => {
      this.clear();
      this.#redraw();
    };
    this.#summary.hidden = !drafts.length;
    show(
      this.#summary,
      h(
        "div",
        { class: "bar" },
        h("p", { class: "note grow" }, `Not saved yet: ${drafts.map(([, { label }]) => label).join(", ")}.`),
        button("unsaved-discard", "Discard", discard),
      ),
      drafts
        .filter(([id]) => !this.#fields.has(id))
        .map(([, { label, value }]) =>
          h("div", { class: "stored" }, h("p", {}, `Your ${label}:`), h("pre", {}, asText(value).text)),
        ),
    );
    return this.#summary;
  }
}
