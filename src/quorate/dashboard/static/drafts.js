// What the user has typed into a key's fields, and not saved. It outlasts redraws, and visits to other keys.

import { h, show } from "./dom.js";
import { button } from "./fields.js";
import { entryId } from "./names.js";

const byKey = new Map();
const equal = (one, other) => JSON.stringify(one) === JSON.stringify(other);
const text = (value) => h("pre", {}, typeof value === "string" ? value : value.base64);

addEventListener("beforeunload", (event) => {
  if ([...byKey.values()].some((drafts) => drafts.size)) event.preventDefault();
});

export function draftsOf(bucket, key) {
  for (const [id, drafts] of byKey) if (!drafts.size) byKey.delete(id);
  const id = entryId(bucket, key);
  if (!byKey.has(id)) byKey.set(id, new Drafts());
  return byKey.get(id);
}

export class Drafts {
  /** By field: `{label, value, stored, saved, isOvertaken}`. `stored` is what the user meant to replace, and `saved`
   * is an earlier text of theirs, which was saved while they typed on. */
  #drafts = new Map();
  /** The fields of the latest drawing: `{label, stored}`. */
  #fields = new Map();
  #summary = h("div", { id: "unsaved", class: "editor part" });
  #redraw = () => {};

  get size() {
    return this.#drafts.size;
  }

  has(id) {
    return this.#drafts.has(id);
  }

  /** Begin a drawing. `redraw` repeats it. */
  begin(redraw) {
    this.#fields.clear();
    this.#redraw = redraw;
  }

  /** Make a field with `make(value)`, and keep its edits. It starts with `initial`, and replaces `stored`.
   * The result also has a `note`, which shows the stored value if that has changed beneath the user's text. */
  bind({ id, label, initial = "", stored = initial }, make) {
    this.#fields.set(id, { label, stored });
    const draft = this.#drafts.get(id);
    if (draft && equal(draft.saved, stored)) draft.stored = stored;
    if (draft && equal(draft.value, stored)) this.#drafts.delete(id);
    else if (draft) Object.assign(draft, { label, isOvertaken: draft.isOvertaken || this.#isOutdated(id) });
    const made = make(draft?.value ?? initial);
    made.area.dataset.draft = id;
    made.area.addEventListener("input", () => this.set(id, equal(made.read(), initial) ? null : made.read()));
    const isHidden = this.#drafts.get(id)?.isOvertaken && stored === initial;
    return { ...made, note: isHidden && h("div", { class: "stored" }, h("p", {}, "Stored now:"), text(stored)) };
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

  /** Note that the user has been shown what these fields store now. */
  acknowledge(ids) {
    for (const id of ids.filter((one) => this.#isOutdated(one)))
      this.#drafts.get(id).stored = this.#fields.get(id).stored;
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
      this.#drafts.clear();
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
        .map(([, { label, value }]) => h("div", { class: "stored" }, h("p", {}, `Your ${label}:`), text(value))),
    );
    return this.#summary;
  }
}
