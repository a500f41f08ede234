// The editor for a string, and for merging its siblings. `entry-view.js` describes the argument `editing`.

import { byId, h, say, show, size } from "./dom.js";
import { contentOf } from "./entry-types.js";
import { field, form, KEYS_HINT, lineField } from "./fields.js";
import { highlighted, isJson, merge, parse } from "./json.js";
import { bytesOf, shown } from "./names.js";

const JSON_TYPE = /^application\/(.+\+)?json\b/;
const FIELDS = ["value", "content-type"];

export function stringEditor({ siblings, context }, editing) {
  const { drafts } = editing;
  if (siblings.length === 1)
    return withJsonView(parse(siblings[0].value), stringForm(siblings[0], context, editing), drafts);
  const [proposed, note] = proposal(siblings);
  const mergeForm = () => stringForm(proposed, context, editing, siblings);
  const merged = h(
    "div",
    { class: "editor writes" },
    note && !drafts.has("value") && h("p", { class: "note", id: "merge-note" }, note),
    mergeForm(),
  );
  const start = (sibling) => {
    drafts.set("value", contentOf(sibling));
    drafts.set("content-type", sibling.content_type === proposed.content_type ? null : sibling.content_type);
    show(merged, mergeForm());
  };
  return h(
    "div",
    { class: "editor" },
    h(
      "p",
      {},
      `${siblings.length} values were written concurrently.`,
      h("span", { class: "writes" }, " Choose one, or merge them below."),
    ),
    h(
      "ol",
      { class: "siblings", id: "siblings" },
      siblings.map((sibling, index) =>
        h(
          "li",
          {},
          parse(sibling.value)
            ? highlighted(parse(sibling.value))
            : h("pre", {}, sibling.value ?? shown(contentOf(sibling))),
          h(
            "div",
            { class: "bar" },
            h(
              "span",
              { class: "note" },
              `${size(bytesOf(contentOf(sibling)).length)} · ${new Date(sibling.last_modified).toLocaleString("en-GB")}`,
            ),
            h(
              "button",
              { type: "button", class: "quiet writes", id: `choose-${index}`, on: { click: () => start(sibling) } },
              "Use this",
            ),
          ),
        ),
      ),
    ),
    merged,
  );
}

/** `[sibling, note]`: a value to replace all siblings. Lines of text are joined, JSON is merged, and otherwise the newest value is proposed. */
function proposal(siblings) {
  const byAge = [...siblings].sort((one, other) => one.last_modified.localeCompare(other.last_modified));
  const trees = byAge.map((sibling) => parse(sibling.value));
  if (trees.every(Boolean)) {
    const { text, conflicts } = merge(trees);
    const differing = conflicts.length
      ? ` The newest value was taken for: ${conflicts.slice(0, 10).map(shown).join(", ")}${conflicts.length > 10 ? " and more" : ""}.`
      : "";
    return [
      { ...byAge.at(-1), value: text },
      `This proposal has the fields and array items of all siblings.${differing}`,
    ];
  }
  if (siblings.some(({ value, content_type: type }) => value === undefined || JSON_TYPE.test(type) || isJson(value)))
    return [byAge.at(-1), "This is the newest value."];
  return [{ ...siblings.at(-1), value: [...new Set(siblings.map((sibling) => sibling.value))].join("\n") }];
}

/** JSON is shown formatted. The editor has the stored text, so that saving changes only what the user has changed. */
function withJsonView(tree, editor, drafts) {
  if (!tree) return editor;
  const panes = [highlighted(tree, { id: "json", class: "json framed", tabindex: 0 }), editor];
  const choose = (chosen) =>
    panes.forEach((pane, at) => {
      pane.hidden = at !== chosen;
      tabs[at].ariaPressed = String(at === chosen);
    });
  const tabs = ["Formatted", "Source"].map((label, at) =>
    h(
      "button",
      { type: "button", id: `json-${label.toLowerCase()}`, on: { click: () => choose(at) } },
      label,
      at > 0 && h("span", { class: "writes" }, " and editor"),
    ),
  );
  choose(FIELDS.some((id) => drafts.has(id)) ? 1 : 0);
  return h(
    "div",
    { class: "editor" },
    h("div", { class: "row" }, h("div", { class: "segments", role: "group", "aria-label": "View" }, tabs)),
    panes,
  );
}

/** The context goes back with the write, so that it replaces only the values that were shown: `sibling`, or all of
 * `replaced`. */
export function stringForm(sibling, context, { drafts, edit }, replaced) {
  const initial = contentOf(sibling);
  const { area, read, binary, conflict } = drafts.bind(
    { id: "value", label: "value", initial, stored: replaced?.map(contentOf) ?? initial },
    (value) => field(value, { id: "value", rows: 7 }),
  );
  const type = drafts.bind({ id: "content-type", label: "content type", initial: sibling.content_type }, (value) =>
    lineField(value, { id: "content-type", placeholder: "none", maxlength: 255 }),
  );
  const save = () => {
    if (!binary && JSON_TYPE.test(type.read()) && !isJson(area.value))
      return say(
        byId("entry-result"),
        "Not saved: the value is not valid JSON. Correct it, or change the content type.",
        true,
      );
    return edit({ action: "save", value: read(), content_type: type.read(), context }, FIELDS);
  };
  return form(
    { class: "editor" },
    save,
    h("label", {}, binary ? "Value, in base64" : "Value", area),
    conflict,
    h("p", { class: "note writes" }, KEYS_HINT),
    h(
      "div",
      { class: "row" },
      h("label", { class: "grow" }, "Content type", type.area),
      h("button", { id: "save", class: "writes" }, replaced ? "Replace the siblings" : "Save"),
    ),
    type.conflict,
  );
}
