// Draws one key as it was read: its facts, its editor and its TTL.
// The editors get `editing`: the key's `drafts`, and `edit(change, fieldIds)`, which sends an edit of
// POST /v1/buckets/{bucket}/entry that was made from these fields.

import { confirmed, PERMANENT } from "./confirm.js";
import { badge, byId, fact, h, number, show, size } from "./dom.js";
import { expiryText } from "./entry-changes.js";
import { TYPES } from "./entry-types.js";
import { button, form, lineField } from "./fields.js";
import { groupsOf } from "./groups.js";
import { memberEditor } from "./member-editor.js";
import { shown } from "./names.js";
import { stringEditor } from "./string-editor.js";

const TTL_S_MAX = 100 * 365 * 86400; // The nodes' limit.

/** `actions` has `edit`, `reload()` and `turnTo(view)`. */
export function drawEntry(open, actions) {
  const { bucket, key, seen: entry, view, drafts, locked, absence } = open;
  const exists = entry.type !== "none";
  const editing = { drafts, edit: actions.edit };
  const question = { question: "Delete this key?", subject: `${shown(bucket)}: ${shown(key)}`, notes: [PERMANENT] };
  const remove = async () =>
    (await confirmed(question)) && actions.edit({ action: "delete", context: entry.context }, []);
  const restorePlace = rememberPlace(byId("entry"));
  drafts.begin(() => drawEntry(open, actions));
  show(
    byId("entry"),
    h(
      "div",
      { class: "bar" },
      h("h2", { id: "entry-key" }, shown(key) || "(empty)"),
      h(
        "div",
        { class: "row" },
        button("entry-reload", "Reload", actions.reload),
        exists && button("entry-delete", "Delete …", remove, "danger writes"),
      ),
    ),
    exists
      ? [
          facts(entry),
          locked && h("p", { class: "note", id: "entry-locked" }, locked),
          TYPES[entry.type]?.searchable && searchForm(view, entry.type, actions.turnTo),
          entry.type === "string"
            ? stringEditor(entry, editing)
            : memberEditor(entry, editing, pager(view, entry, actions.turnTo)),
          entry.type === "stream" && groupsOf(entry),
          ttlForm(entry, editing),
        ]
      : h("p", { class: "empty", id: "entry-absent" }, absence),
    drafts.summary(),
  );
  byId("entry").classList.toggle("locked", Boolean(locked));
  for (const area of byId("entry").querySelectorAll("textarea")) area.readOnly = Boolean(locked);
  restorePlace();
}

/** Returns a function that restores the scroll positions and the caret in `parent` after a redraw. */
function rememberPlace(parent) {
  const scrolled = [...parent.querySelectorAll("[id]")]
    .filter((one) => one.scrollTop)
    .map((one) => [one.id, one.scrollTop]);
  const { dataset, selectionStart, selectionEnd } = document.activeElement;
  return () => {
    if (dataset.draft) {
      // A row's id is its position, which may now belong to another member.
      const area = [...parent.querySelectorAll("[data-draft]")].find((one) => one.dataset.draft === dataset.draft);
      (area ?? parent).focus({ preventScroll: true });
      if (selectionStart !== null) area?.setSelectionRange(selectionStart, selectionEnd);
    }
    for (const [id, top] of scrolled) byId(id)?.scrollTo({ top });
  };
}

const facts = (entry) =>
  h(
    "dl",
    { class: "facts" },
    fact("Type", badge(entry.type), "entry-type"),
    fact("Size, with the key", size(entry.size_bytes)),
    entry.type !== "string" && fact(TYPES[entry.type].counts, number(entry.count), "entry-count"),
    fact("Expires", expiryText(entry), "entry-ttl"),
    fact("Redis name", h("span", { class: "mono" }, shown(entry.redis_name)), "entry-name"),
  );

const pager = (view, { after }, turnTo) =>
  (view.after !== null || after !== null) &&
  h(
    "div",
    { class: "row" },
    view.after !== null && button("page-first", "First page", () => turnTo({})),
    after !== null && button("page-next", view.text ? "Search further" : "Next page", () => turnTo({ after })),
  );

function searchForm(view, type, turnTo) {
  const text = lineField(view.text, {
    id: "member-search",
    type: "search",
    placeholder: `Search the ${TYPES[type].counts.toLowerCase()}`,
    "aria-label": "Text to search for",
  });
  const orders = TYPES[type].orders?.map((label, at) =>
    h(
      "button",
      {
        type: "button",
        id: `order-${at}`,
        "aria-pressed": String(view.reverse === Boolean(at)),
        on: { click: () => turnTo({ reverse: Boolean(at) }) },
      },
      label,
    ),
  );
  return form(
    { class: "row", role: "search" },
    () => turnTo({ text: text.read() }),
    h("label", { class: "grow" }, text.area),
    h("button", { id: "member-search-go", class: "quiet" }, "Search"),
    orders && h("div", { class: "segments", role: "group", "aria-label": "Order" }, orders),
  );
}

function ttlForm({ ttl_ms: ttlMs, context }, { drafts, edit }) {
  const seconds = drafts.bind({ id: "ttl", label: "TTL" }, (value) =>
    lineField(value, { id: "ttl-seconds", type: "number", min: 1, max: TTL_S_MAX, required: true }),
  );
  const expire = (ttl) => edit({ action: "expire", ttl, context }, ["ttl"]);
  return form(
    { class: "row part writes" },
    () => expire(Number(seconds.read())),
    h("label", {}, "TTL in seconds", seconds.area),
    h("button", { id: "ttl-set", class: "quiet" }, "Set TTL"),
    ttlMs !== null && button("ttl-remove", "Never expire", () => expire(0)),
  );
}
