// The open key: reads it, watches it, and sends its edits.
// The editor shows one version, `seen`, and every edit carries that. If another client changes the key, a notice
// describes the change, but the editor keeps its version: a click must never apply to a value that has just appeared.

import { accessTo, entryPath, get } from "./api.js";
import { conflictText, refusedText } from "./conflict.js";
import { byId, h, say, show } from "./dom.js";
import { draftsOf } from "./drafts.js";
import { absenceText, changesBetween, expiryText, refusalText } from "./entry-changes.js";
import { hideReplicas, showReplicas } from "./entry-replicas.js";
import { drawEntry } from "./entry-view.js";
import { editFailureText, isRemoval, sendEdit, showsEdit } from "./entry-writes.js";
import { isBadBase64 } from "./fields.js";
import { follow, isForbidden, refresh } from "./follow.js";
import { readGroups } from "./groups.js";
import { escaped, same, shown } from "./names.js";

const PAGE_ROWS = 100;
const REQUESTS_MAX = 100; // For one page of a search.
const POLL_MS = 1000;
const FIRST_PAGE = { after: null, text: "", reverse: false };
/** `{bucket, key, view, drafts, seen, latest, absence, locked, error, reading}`. Replies for another one are dropped. */
let current = null;
const unsent = new Set(); // The targets of edits. A second edit of one would carry the version that the first replaces.
let sending = Promise.resolve();

export function setUpEntry() {
  byId("entry-show-news").addEventListener("click", () => reload(current));
  follow("data", POLL_MS, watch);
}

export function closeEntry() {
  current = null;
  byId("entry").classList.remove("locked");
  show(byId("entry"), h("p", { class: "empty" }, "Choose a key to see and edit it."));
  say(byId("entry-result"), "");
  drawNews([]);
  hideReplicas();
}

export async function openEntry(bucket, key) {
  if (same(bucket, current?.bucket) && same(key, current?.key)) return;
  closeEntry();
  show(byId("entry"), h("h2", {}, shown(key)));
  const own = { bucket, key, view: FIRST_PAGE, drafts: draftsOf(bucket, key) };
  current = own;
  await load(own);
  if (own !== current || (own.error?.status >= 400 && own.error.status < 500)) return;
  showReplicas(bucket, key); // They also show why a read has failed.
  if (byId("entry").getBoundingClientRect().top > innerHeight / 2) byId("entry").scrollIntoView();
}

function reload(own, view = own.view) {
  say(byId("entry-result"), "");
  return load(own, view);
}

/** Read the key, and show it. Resolves to true if that has worked. */
async function load(own, view = own.view) {
  const reading = Promise.all([readPage(own, view), accessTo(own.bucket)]);
  own.reading = reading;
  const [entry, access] = await reading.catch((error) => [error]);
  if (own !== current || own.reading !== reading) return false;
  own.reading = null;
  own.error = access ? null : entry;
  if (own.error) say(byId("entry-result"), `The key cannot be read: ${own.error.message}.`, true);
  else draw(Object.assign(own, { view, locked: access.locked }), entry);
  return !own.error;
}

/** Read a page of the key. A search repeats its request until the page is full. */
async function readPage(own, { after: first, text, reverse }) {
  const members = [];
  for (let count = 1, after = first; ; count += 1) {
    const query = `&limit=${PAGE_ROWS - members.length}&contains=${escaped(text)}&reverse=${reverse}${after === null ? "" : `&after=${escaped(after)}`}`;
    const askedAtMs = Date.now();
    const entry = await get(entryPath(own.bucket, own.key) + query);
    const withExpiry = (one) => ({
      ...one,
      expiresAtMs: typeof one.ttl_ms === "number" ? askedAtMs + one.ttl_ms : null,
    });
    members.push(...entry.members.map(withExpiry));
    ({ after } = entry);
    if (!text || after === null || members.length >= PAGE_ROWS || count >= REQUESTS_MAX || own !== current)
      return { ...withExpiry(entry), members, ...(entry.type === "stream" && (await readGroups(entry.redis_name))) };
    if (own.reading) byId("entry").querySelector("#member-search-go")?.replaceChildren("Searching …");
  }
}

function draw(own, entry) {
  if (entry.type === "none" && own.seen?.type !== "none") own.absence = absenceText(own.latest);
  Object.assign(own, { seen: entry, latest: entry });
  drawNews([]);
  drawEntry(own, {
    edit: (edit, fieldIds) => submit(own, entry, edit, fieldIds),
    reload: () => reload(own),
    turnTo: async (change) => {
      if (await reload(own, { ...own.view, after: null, ...change }))
        byId("entry").querySelector("#entry-rows")?.scrollTo({ top: 0 });
    },
  });
}

/** Compare the key with the version that is shown. If either has no value, there is nothing to lose by a redraw. */
async function watch() {
  const own = current;
  if (!own || own.reading || unsent.size || isForbidden(own.error)) return;
  const { seen } = own;
  if (!seen) {
    await reload(own);
    return;
  }
  const entry = await readPage(own, own.view).catch((error) => {
    own.error = error;
  });
  if (!entry || own !== current || own.seen !== seen || own.reading || unsent.size) return;
  if ((entry.type === "none") !== (seen.type === "none")) {
    say(byId("entry-result"), "");
    draw(own, entry);
    refresh();
  } else if (entry.type !== "none") {
    own.latest = entry;
    byId("entry").querySelector("#entry-ttl").textContent = expiryText(entry);
    drawNews(changesBetween(seen, entry));
  }
}

function drawNews(changes) {
  const text = changes.length ? `This key has changed since it was shown. ${changes.join(" ")}` : "";
  if (byId("entry-news-text").textContent !== text) byId("entry-news-text").textContent = text;
  byId("entry-news").hidden = !text;
}

/** Queue an edit that the user has made while `seen` was shown. */
function submit(own, seen, edit, fieldIds) {
  const removes = isRemoval(edit);
  const id = JSON.stringify([own.bucket, own.key, removes ? edit : fieldIds]);
  const outdated = removes ? [] : own.drafts.outdated(fieldIds);
  if (outdated.length) {
    own.drafts.revealConflicts(fieldIds);
    say(byId("entry-result"), conflictText({}, outdated[0], []), true);
  } else if (isBadBase64(edit.value)) {
    say(byId("entry-result"), "Not saved: this value is binary, and your text is not valid base64.", true);
  } else if (!unsent.has(id)) {
    unsent.add(id);
    const onSaved = own.drafts.sending(fieldIds);
    sending = sending
      .then(() => apply(own, { seen, edit, fieldIds, removes, onSaved }))
      .catch(reportError)
      .finally(() => unsent.delete(id));
  }
}

/** Send an edit, and show the key as it is afterwards. After a failure, what the user has typed stays. */
async function apply(own, { seen, edit, fieldIds, removes, onSaved }) {
  const report = (text, bad) => {
    if (own === current) say(byId("entry-result"), text, bad);
    else if (bad) say(byId("entry-result"), `${shown(own.key)}: ${text}`, true);
  };
  report("");
  let done = removes ? "Deleted." : "Saved.";
  try {
    if (await sendEdit(own, edit, fieldIds)) done += " Your attempts count as one.";
  } catch (error) {
    const hasChanged = error.status === 412 || error.document?.type?.endsWith(":wrong-type");
    if (!hasChanged || !(await load(own))) return report(editFailureText(error, edit), true);
    if (!error.isRepeat || !showsEdit(own.seen, edit)) {
      own.drafts.revealConflicts(fieldIds);
      refresh();
      const isGone = own.seen.type === "none";
      return report(
        isGone ? refusedText(error, own.absence.toLowerCase()) : refusalText(error, edit, seen, own.seen, fieldIds),
        true,
      );
    }
  }
  onSaved();
  if (removes) own.latest = null; // The key has not expired.
  const isShown = await load(own);
  refresh();
  if (own.error) return report(`${done} But the key cannot be read now: ${own.error.message}.`, true);
  const hasSibling = isShown && edit.action === "save" && own.seen.siblings.length > 1;
  if (hasSibling) return report("Saved as a sibling of a value that was written at the same time. Merge them.");
  const hasNewerText = !removes && fieldIds.some((id) => own.drafts.has(id));
  return report(hasNewerText ? `${done} What you have typed since is not saved yet.` : done);
}
