// The Data view: buckets and tables, and a bucket's keys by prefix. `entry.js` shows the chosen key, and `tables.js` a table.

import { dynamodb, get, segment } from "./api.js";
import { badge, byId, counted, duration, h, say, show, size, table } from "./dom.js";
import { closeEntry, newEntry, openEntry, watchEdits } from "./entry.js";
import { TABLES_BUCKET, TABLE_PREFIX, escaped, isTable, linkTo, same, shown } from "./names.js";
import { openTable } from "./tables.js";

const PAGE_KEYS = 50;
const REQUESTS_MAX = 40; // For one page: the node may answer with empty ones.
const BUCKET_PAGES = 5; // Loaded without a click.
const KEYS_MAX = 2000;
let buckets = [];
let bucketsCursor = "";
let tables = []; // Their names, after `TABLE_PREFIX`.
let lastTable; // Set if there are more.
let bucket;
let key;
let search = { prefix: "", entries: [], cursor: null };

export function setUpBrowser() {
  byId("search-form").addEventListener("submit", (event) => {
    event.preventDefault();
    beginSearch();
  });
  byId("keys-more").addEventListener("click", () => continueSearch(search));
  byId("data-more-buckets").addEventListener("click", () => loadBuckets(bucketsCursor));
  byId("data-more-tables").addEventListener("click", () => loadTables(lastTable));
  byId("key-new").addEventListener("click", () => newEntry(bucket ?? ""));
  for (const id of ["keys", "data-buckets", "data-tables"]) byId(id).addEventListener("keydown", onArrow);
  watchEdits(onEdited);
}

/** Show a bucket, and one of its keys. Both are optional. */
export async function openData(newBucket, newKey) {
  const changed = !same(bucket, newBucket);
  [bucket, key] = [newBucket ?? bucket, newKey];
  if (key === undefined || isTable(bucket)) closeEntry();
  else openEntry(bucket, key);
  if (changed && newBucket !== undefined) byId("search-prefix").value = "";
  if (changed && bucket !== undefined) beginSearch();
  else drawKeys();
  drawBuckets();
  if (newBucket === undefined || !(buckets.length || tables.length)) await loadBuckets();
}

async function loadBuckets(cursor = "", pagesLeft = BUCKET_PAGES) {
  try {
    const page = await get(`/v1/buckets${cursor && `?cursor=${cursor}`}`);
    buckets = [...(cursor ? buckets.filter((old) => !page.buckets.some((one) => same(one.bucket, old.bucket))) : []), ...page.buckets.filter((one) => !isTable(one.bucket) && one.bucket !== TABLES_BUCKET)];
    bucketsCursor = page.cursor ?? "";
    say(byId("data-note"), buckets.length ? `Counts are estimates${page.incomplete ? ", and some replicas did not answer" : ""}.` : "There are no keys yet.");
    if (!cursor && page.buckets.some((one) => isTable(one.bucket))) await loadTables();
  } catch (error) {
    say(byId("data-note"), error.message, true);
    return;
  }
  if (bucket === undefined && (buckets.length || tables.length)) {
    bucket = buckets[0]?.bucket ?? tables[0];
    beginSearch();
  }
  drawBuckets();
  if (bucketsCursor && pagesLeft > 1) await loadBuckets(bucketsCursor, pagesLeft - 1);
}

async function loadTables(after) {
  try {
    const page = await dynamodb("ListTables", { ExclusiveStartTableName: after });
    tables = [...after ? tables : [], ...page.TableNames.map((name) => TABLE_PREFIX + name)];
    lastTable = page.LastEvaluatedTableName;
    drawBuckets();
  } catch (error) {
    say(byId("data-note"), `The tables cannot be listed: ${error.message}`, true);
  }
}

function drawBuckets() {
  const pick = (name, label, note) => h("li", {}, h(
    "a", { href: linkTo(name), id: `pick-${escaped(name)}`, "aria-current": same(name, bucket) && "true" }, h("span", { class: "name" }, label), note && h("span", { class: "note" }, note),
  ));
  show(byId("data-buckets"), buckets.map(({ bucket: name, keys = 0, bytes = 0 }) => pick(name, shown(name), `${counted(keys, "key")} · ${size(bytes)}`)));
  show(byId("data-tables"), tables.map((name) => pick(name, name.slice(TABLE_PREFIX.length))));
  byId("data-tables-part").hidden = !tables.length;
  byId("data-more-tables").hidden = !lastTable;
  byId("data-more-buckets").hidden = !bucketsCursor;
}

function beginSearch() {
  search = { prefix: byId("search-prefix").value, entries: [], cursor: "" };
  byId("table-view").hidden = !isTable(bucket);
  byId("keys-card").hidden = byId("entry-cards").hidden = isTable(bucket);
  if (isTable(bucket)) openTable(bucket.slice(TABLE_PREFIX.length));
  else if (bucket !== undefined) continueSearch(search);
}

async function continueSearch(own) {
  if (own.running) return;
  if (own.entries.length >= KEYS_MAX) own.entries = [];
  const wanted = own.entries.length + PAGE_KEYS;
  own.running = true;
  drawKeys();
  try {
    for (let count = 0; count < REQUESTS_MAX && own === search && own.cursor !== null && own.entries.length < wanted; count += 1) {
      const query = `prefix=${escaped(own.prefix)}&limit=${wanted - own.entries.length}${own.cursor && `&cursor=${escaped(own.cursor)}`}`;
      const page = await get(`/v1/buckets/${segment(bucket)}/entries?${query}`);
      own.entries.push(...page.entries);
      own.cursor = page.cursor;
    }
    if (own.cursor === null) own.entries.sort((one, other) => shown(one.key).localeCompare(shown(other.key), "en", { numeric: true }));
    own.error = "";
  } catch (error) {
    own.error = error.message;
  }
  own.running = false;
  if (own === search) drawKeys();
}

function drawKeys() {
  const { entries, cursor, running, error } = search;
  byId("keys-title").textContent = bucket === undefined ? "Keys" : shown(bucket);
  table(byId("keys"), ["key", "type", "size", "expires in"], entries.map(row), running ? "Searching …" : cursor === null ? "No keys found." : "No keys found so far.");
  byId("keys-more").hidden = cursor === null;
  say(byId("keys-note"), error || (running ? "" : `${counted(entries.length, "key")}${cursor === null ? "" : " so far"}`), Boolean(error));
}

function row(entry) {
  const href = linkTo(bucket, entry.key);
  return h(
    "tr", { "aria-current": same(entry.key, key) && "true" },
    h("th", { scope: "row", class: "clip mono" }, h("a", { href, id: href, title: shown(entry.key) }, shown(entry.key) || "(empty)")),
    h("td", {}, entry.siblings > 1 ? badge("siblings", `${entry.siblings} siblings`) : badge(entry.type)),
    h("td", {}, size(entry.size_bytes)), h("td", {}, entry.ttl_ms === null ? "–" : duration(entry.ttl_ms / 1000)),
  );
}

/** Keep the lists true after an edit, without losing the search. */
function onEdited(editedBucket, editedKey, entry) {
  const at = same(editedBucket, bucket) ? search.entries.findIndex((one) => same(one.key, editedKey)) : null;
  const rows = entry.type === "none" ? [] : [{ ...entry, key: editedKey, siblings: entry.siblings.length }];
  if (at !== null) search.entries.splice(Math.max(0, at), at < 0 ? 0 : 1, ...rows);
  drawKeys();
  if (at === null || at < 0 || !rows.length) loadBuckets();
}

function onArrow(event) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step) return;
  event.preventDefault();
  const links = [...event.currentTarget.querySelectorAll("a")];
  links[links.indexOf(event.target) + step]?.focus();
}
