// The Data view: buckets and tables, and keys by prefix, pattern or Redis name. `entry.js` shows the chosen key, and `tables.js` a table.

import { dynamodb, get, segment } from "./api.js";
import { badge, byId, counted, duration, h, say, show, size, sum, table } from "./dom.js";
import { closeEntry, newEntry, openEntry, watchEdits } from "./entry.js";
import { ALL, escaped, isTable, kindOf, linkTo, same, shown, TABLE_PREFIX, TABLES_BUCKET } from "./names.js";
import { openTable } from "./tables.js";

// Keys arrive in the order of partitions, so only a complete list has no gaps. A page is large enough for many buckets.
const PAGE_KEYS = 500;
const PAGE_BYTES = 4 * 2 ** 20; // The nodes read each listed value.
const FIRST_REQUEST_KEYS = 50;
const PATIENCE_MS = 1000; // A pattern that takes longer gets a page of `FIRST_REQUEST_KEYS` or more.
const EXAMINED_MAX = 1000; // By one request. The number doubles until the page is full.
const REQUESTS_MAX = 40; // For one page: the node may answer with empty ones.
const BUCKET_PAGES = 50; // Loaded without a click.
const KEYS_MAX = 2000;
let buckets = [];
let bucketsCursor = "";
let tables = []; // Their names, after `TABLE_PREFIX`.
let lastTable; // Set if there are more.
let bucket; // May be `ALL`.
let chosen = []; // The bucket and key that are shown.
let search = { text: "", entries: [], cursor: null };

const { compare } = new Intl.Collator("en", { numeric: true });
const byName = (one, other) => compare(shown(one.redis_name), shown(other.redis_name));
const isPattern = (text) => /[*?[]/.test(text);

export function setUpBrowser() {
  byId("search-form").addEventListener("submit", (event) => {
    event.preventDefault();
    const text = byId("search-prefix").value;
    if (buckets.some((one) => text.startsWith(`${one.bucket}:`))) searchAll(text);
    else beginSearch();
  });
  byId("keys-everywhere").addEventListener("click", () =>
    searchAll(isPattern(search.text) ? search.text : `*${search.text.replaceAll("\\", "\\\\")}*`),
  );
  byId("keys-more").addEventListener("click", () => continueSearch(search));
  byId("data-more-buckets").addEventListener("click", () => loadBuckets(bucketsCursor));
  byId("data-more-tables").addEventListener("click", () => loadTables(lastTable));
  byId("key-new").addEventListener("click", () => newEntry(bucket === ALL ? "" : (bucket ?? "")));
  for (const id of ["keys", "data-buckets", "data-tables"]) byId(id).addEventListener("keydown", onArrow);
  watchEdits(onEdited);
}

/** Show a bucket, and one of its keys. Both are optional. After `ALL`, the key comes with its own bucket. */
export async function openData(newBucket, ...rest) {
  const changed = !same(bucket, newBucket);
  bucket = newBucket ?? bucket;
  chosen = bucket === ALL ? rest : [bucket, ...rest];
  if (chosen.length < 2 || isTable(chosen[0])) closeEntry();
  else openEntry(chosen[0], chosen[1]);
  if (changed && newBucket !== undefined) byId("search-prefix").value = "";
  if (changed && bucket !== undefined) beginSearch();
  else drawKeys();
  drawBuckets();
  if (newBucket === undefined || !(buckets.length || tables.length)) await loadBuckets();
}

async function loadBuckets(cursor = "", pagesLeft = BUCKET_PAGES) {
  try {
    const page = await get(`/v1/buckets${cursor && `?cursor=${cursor}`}`);
    buckets = [
      ...(cursor ? buckets.filter((old) => !page.buckets.some((one) => same(one.bucket, old.bucket))) : []),
      ...page.buckets.filter((one) => !isTable(one.bucket) && one.bucket !== TABLES_BUCKET),
    ];
    buckets.sort((one, other) => shown(one.bucket).localeCompare(shown(other.bucket), "en", { numeric: true }));
    bucketsCursor = page.cursor ?? "";
    byId("data-more-buckets").hidden = !bucketsCursor || pagesLeft > 1;
    say(
      byId("data-note"),
      bucketsCursor && pagesLeft > 1
        ? "Counting …"
        : buckets.length
          ? `Counts are estimates${page.incomplete ? ", and some replicas did not answer" : ""}.`
          : "There are no keys to show.",
    );
    if (!cursor && page.buckets.some((one) => isTable(one.bucket))) await loadTables();
  } catch (error) {
    say(byId("data-note"), error.message, true);
    byId("data-more-buckets").hidden = !bucketsCursor;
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
    tables = [...(after ? tables : []), ...page.TableNames.map((name) => TABLE_PREFIX + name)];
    lastTable = page.LastEvaluatedTableName;
    drawBuckets();
  } catch (error) {
    say(byId("data-note"), `The tables cannot be listed: ${error.message}`, true);
  }
}

function drawBuckets() {
  const pick = (name, label, note, kind) =>
    h(
      "li",
      {},
      h(
        "a",
        { href: linkTo(name), id: `pick-${escaped(name)}`, "aria-current": same(name, bucket) && "true" },
        h("span", { class: "bar" }, h("span", { class: "name" }, label), kind && badge(`kind ${kind}`, kind)),
        note && h("span", { class: "note" }, note),
      ),
    );
  const amount = (some) =>
    `${counted(sum(some.map((one) => one.keys ?? 0)), "key")} · ${size(sum(some.map((one) => one.bytes ?? 0)))}`;
  show(
    byId("data-buckets"),
    buckets.length > 0 && pick(ALL, "All buckets", amount(buckets)),
    buckets.map((one) => pick(one.bucket, shown(one.bucket), amount([one]), kindOf(one))),
  );
  byId("key-new").hidden = buckets.some(
    (one) => same(one.bucket, bucket) && (one.may_write === false || one.properties.read_only),
  );
  show(
    byId("data-tables"),
    tables.map((name) => pick(name, name.slice(TABLE_PREFIX.length))),
  );
  byId("data-tables-part").hidden = !tables.length;
  byId("data-more-tables").hidden = !lastTable;
}

function searchAll(text) {
  byId("search-prefix").value = text;
  bucket = ALL;
  history.pushState(null, "", linkTo(ALL));
  drawBuckets();
  beginSearch();
}

function beginSearch() {
  search = { text: byId("search-prefix").value, entries: [], cursor: "" };
  byId("table-view").hidden = !isTable(bucket);
  byId("keys-card").hidden = byId("entry-cards").hidden = isTable(bucket);
  if (isTable(bucket)) openTable(bucket.slice(TABLE_PREFIX.length));
  else if (bucket !== undefined) continueSearch(search);
}

async function continueSearch(own) {
  if (own.running) return;
  if (own.entries.length >= KEYS_MAX) {
    own.entries = [];
    own.hasDropped = true;
  }
  let [keysLeft, bytesLeft] = [PAGE_KEYS, PAGE_BYTES];
  const isFiltered = bucket === ALL || isPattern(own.text);
  const beganMs = performance.now();
  own.running = true;
  drawKeys();
  try {
    for (
      let count = 0;
      count < REQUESTS_MAX && own === search && own.cursor !== null && keysLeft > 0 && bytesLeft > 0;
      count += 1
    ) {
      const limit = Math.min(FIRST_REQUEST_KEYS * 2 ** count, isFiltered ? EXAMINED_MAX : keysLeft);
      const page = await get(`${searchPath(own.text)}&limit=${limit}${own.cursor && `&cursor=${escaped(own.cursor)}`}`);
      const found = page.entries.filter((entry) => !isTable(entry.bucket) && entry.bucket !== TABLES_BUCKET);
      own.entries.push(...found);
      own.cursor = page.cursor;
      keysLeft -= found.length;
      bytesLeft -= sum(found.map((entry) => entry.size_bytes));
      if (isFiltered && PAGE_KEYS - keysLeft >= FIRST_REQUEST_KEYS && performance.now() - beganMs > PATIENCE_MS) break;
    }
    own.error = null;
  } catch (error) {
    own.error = error;
  }
  own.entries.sort(byName);
  own.running = false;
  if (own === search) drawKeys();
}

function searchPath(text) {
  if (bucket === ALL)
    return `/v1/entries?match=${escaped(isPattern(text) ? text : `${text.replaceAll("\\", "\\\\")}*`)}`;
  return `/v1/buckets/${segment(bucket)}/entries?${isPattern(text) ? "match" : "prefix"}=${escaped(text)}`;
}

function drawKeys() {
  const { entries, cursor, running, error, hasDropped } = search;
  const isComplete = cursor === null && !hasDropped;
  byId("keys-title").textContent = bucket === undefined ? "Keys" : bucket === ALL ? "All buckets" : shown(bucket);
  byId("keys-everywhere").hidden = bucket === ALL || !search.text || entries.length > 0 || cursor !== null;
  table(
    byId("keys"),
    [bucket === ALL ? "Redis name" : "key", "type", "size", "expires in"],
    entries.map(row),
    running
      ? "Searching …"
      : error
        ? "The keys cannot be listed."
        : cursor === null
          ? `No ${hasDropped ? "further " : ""}keys found.`
          : "No keys found so far.",
  );
  byId("keys-sample").hidden = isComplete || !entries.length;
  byId("keys-more").hidden = cursor === null || Boolean(running) || error?.status === 403;
  const amount = `${counted(entries.length, "key")}${isComplete ? "" : " shown"}`;
  say(byId("keys-note"), error?.message ?? (running ? "" : amount), Boolean(error));
}

function row(entry) {
  const href = bucket === ALL ? `${linkTo(ALL, entry.bucket)}/${escaped(entry.key)}` : linkTo(bucket, entry.key);
  const name = shown(bucket === ALL ? entry.redis_name : entry.key);
  return h(
    "tr",
    { "aria-current": same(entry.bucket, chosen[0]) && same(entry.key, chosen[1]) && "true" },
    h("th", { scope: "row", class: "clip mono" }, h("a", { href, id: href, title: name }, name || "(empty)")),
    h("td", {}, entry.siblings > 1 ? badge("siblings", `${entry.siblings} siblings`) : badge(entry.type)),
    h("td", {}, size(entry.size_bytes)),
    h("td", {}, entry.ttl_ms === null ? "–" : duration(entry.ttl_ms / 1000)),
  );
}

/** Keep the lists true after an edit, without losing the search. */
function onEdited(editedBucket, editedKey, entry) {
  const at =
    bucket === ALL || same(editedBucket, bucket)
      ? search.entries.findIndex((one) => same(one.redis_name, entry.redis_name))
      : null;
  const rows =
    entry.type === "none" ? [] : [{ ...entry, bucket: editedBucket, key: editedKey, siblings: entry.siblings.length }];
  if (at !== null) search.entries.splice(Math.max(0, at), at < 0 ? 0 : 1, ...rows);
  search.entries.sort(byName);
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
