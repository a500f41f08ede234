// The Data view's list of keys. It is always read from the nodes, also after an edit.

import { badge, byId, counted, duration, h, say, size } from "./dom.js";
import { follow, isForbidden, updateTable } from "./follow.js";
import { searchFor } from "./key-search.js";
import { ALL, entryId, linkTo, same, shown } from "./names.js";

const POLL_MS = 3000;
let search = null; // {bucket, text, listing, isRunning, error}. Replies for another one are dropped.
let chosen = []; // The bucket and key that are open.

const { compare } = new Intl.Collator("en", { numeric: true });
const byName = (one, other) => compare(shown(one.redis_name), shown(other.redis_name));

export function setUpKeyList() {
  byId("keys-more").addEventListener("click", () => loadMore(search));
  follow("data", POLL_MS, reload);
}

/** List the keys of a bucket, or of `ALL`. `others` are the buckets whose Redis names the text may begin with. */
export function listKeys(bucket, text, others) {
  search = { bucket, text };
  try {
    search.listing = searchFor(bucket, text, others);
    loadMore(search);
  } catch (error) {
    search.error = error;
    draw();
  }
}

export function closeKeyList() {
  search = null;
}

export function markKey(names) {
  chosen = names;
  if (search) draw();
}

async function loadMore(own) {
  if (own.isRunning) return;
  Object.assign(own, { isRunning: true, error: null });
  draw();
  await own.listing
    .loadPage(() => own === search)
    .catch((error) => {
      own.error = error;
    });
  own.isRunning = false;
  if (own === search) draw();
}

async function reload() {
  const own = search;
  if (!own?.listing || own.isRunning || isForbidden(own.error)) return;
  const { pages } = own.listing;
  const isWanted = () => own === search && !own.isRunning && own.listing.pages === pages;
  const result = await own.listing.reloaded(isWanted).then(
    (listing) => ({ listing, error: null }),
    (error) => ({ error }),
  );
  if (!isWanted()) return;
  Object.assign(own, result);
  draw();
}

function draw() {
  const { bucket, text, listing, isRunning, error } = search;
  const entries = [...(listing?.entries.values() ?? [])].sort(byName);
  const isComplete = !listing?.hasMore && !listing?.hasDropped;
  byId("keys-title").textContent = bucket === ALL ? "All buckets" : shown(bucket);
  byId("keys-everywhere").hidden = bucket === ALL || !text || entries.length > 0 || !isComplete;
  updateTable(
    byId("keys"),
    [bucket === ALL ? "Redis name" : "key", "type", "size", "expires in"],
    entries.map(row),
    isRunning
      ? "Searching …"
      : error
        ? "The keys cannot be listed."
        : listing.hasMore
          ? "No keys found so far."
          : `No ${listing.hasDropped ? "further " : ""}keys found.`,
  );
  byId("keys-sample").hidden = isComplete || !entries.length;
  byId("keys-more").hidden = !listing?.hasMore || isRunning || isForbidden(error);
  const amount = `${counted(entries.length, "key")}${isComplete ? "" : " shown"}`;
  const note = error?.message ?? (isRunning ? "" : amount);
  if (byId("keys-note").textContent !== note) say(byId("keys-note"), note, Boolean(error));
}

function row(entry) {
  const href =
    search.bucket === ALL ? `${linkTo(ALL)}/${entryId(entry.bucket, entry.key)}` : linkTo(entry.bucket, entry.key);
  const name = shown(same(entry.bucket, search.bucket) ? entry.key : entry.redis_name);
  return h(
    "tr",
    { "aria-current": same(entry.bucket, chosen[0]) && same(entry.key, chosen[1]) && "true" },
    h("th", { scope: "row", class: "clip mono" }, h("a", { href, id: href, title: name }, name || "(empty)")),
    h("td", {}, entry.siblings > 1 ? badge("siblings", `${entry.siblings} siblings`) : badge(entry.type)),
    h("td", {}, size(entry.size_bytes)),
    h("td", {}, entry.ttl_ms === null ? "–" : duration(entry.ttl_ms / 1000)),
  );
}
