// Lists the keys that a search finds, page by page.

import { get, segment } from "./api.js";
import { sum } from "./dom.js";
import { ALL, entryId, escaped, isTable, same, TABLES_BUCKET } from "./names.js";

// Keys arrive in the order of partitions, so only a complete list has no gaps. A page is large enough for many buckets.
const PAGE_KEYS = 500;
const PAGE_BYTES = 4 * 2 ** 20; // The nodes read each listed value.
const FIRST_REQUEST_KEYS = 50;
const PATIENCE_MS = 1000; // A pattern that takes longer gets a page of `FIRST_REQUEST_KEYS` or more.
const EXAMINED_MAX = 1000; // By one request. The number doubles until the page is full.
const REQUESTS_MAX = 40; // For one page: the node may answer with empty ones.
const KEYS_MAX = 2000;

export const isPattern = (text) => /[*?[]/.test(text);
export const literally = (text) => text.replace(/[*?[\\]/g, "\\$&");

/** A search finds the keys of every reading of its text: as a prefix and as a pattern, and each of a key in `bucket`,
 * and of a Redis name that begins with `bucket` or one of `others`. */
export function searchFor(bucket, text, others) {
  const byRedisName = (start, rest) =>
    [`${literally(rest)}*`, ...(isPattern(rest) ? [rest] : [])].map((pattern) => ({
      path: `/v1/entries?match=${escaped(literally(start) + pattern)}`,
      isFiltered: true,
    }));
  if (bucket === ALL) return new Listing(byRedisName("", text));
  const path = `/v1/buckets/${segment(bucket)}/entries`;
  const start = text.slice(0, text.indexOf(":") + 1);
  return new Listing([
    { path: `${path}?prefix=${escaped(text)}` },
    ...(isPattern(text) ? [{ path: `${path}?match=${escaped(text)}`, isFiltered: true }] : []),
    ...([bucket, ...others].some((one) => same(one, start.slice(0, -1)))
      ? byRedisName(start, text.slice(start.length))
      : []),
  ]);
}

class Listing {
  entries = new Map();
  pages = 0;
  #sources; // {path, isFiltered, cursor}. The cursor is null at the end.
  #start; // The sources where `entries` begins.

  constructor(sources) {
    this.#beginAt(sources);
  }

  #beginAt(sources) {
    this.#start = sources.map((source) => ({ cursor: "", ...source }));
    this.#sources = structuredClone(this.#start);
    this.entries.clear();
    this.pages = 0;
  }

  get hasMore() {
    return this.#sources.some(({ cursor }) => cursor !== null);
  }

  /** True if earlier pages were dropped to make room. */
  get hasDropped() {
    return this.#start.some(({ cursor }) => cursor !== "");
  }

  /** Add a page, for as long as `isWanted()`. A slow search ends early once it has `enough` keys. */
  async loadPage(isWanted, enough = 0) {
    if (this.entries.size >= KEYS_MAX) this.#beginAt(this.#sources);
    this.pages += 1;
    const [before, beganMs] = [this.entries.size, performance.now()];
    for (
      let count = 0, bytes = 0;
      count < REQUESTS_MAX && this.hasMore && isWanted() && bytes < PAGE_BYTES;
      count += 1
    ) {
      const open = this.#sources.filter(({ cursor }) => cursor !== null);
      const { path, isFiltered, cursor } = open[count % open.length];
      const most = isFiltered ? EXAMINED_MAX : before + PAGE_KEYS - this.entries.size;
      const limit = Math.min(FIRST_REQUEST_KEYS * 2 ** count, most);
      const page = await get(`${path}&limit=${limit}${cursor && `&cursor=${escaped(cursor)}`}`);
      open[count % open.length].cursor = page.cursor;
      const found = page.entries.filter((entry) => !isTable(entry.bucket) && entry.bucket !== TABLES_BUCKET);
      for (const entry of found) this.entries.set(entryId(entry.bucket, entry.key), entry);
      bytes += sum(found.map((entry) => entry.size_bytes));
      const isSlow = isFiltered && performance.now() - beganMs > PATIENCE_MS;
      if (this.entries.size >= (isSlow ? Math.max(enough, before + FIRST_REQUEST_KEYS) : before + PAGE_KEYS)) return;
    }
  }

  /** A new listing of the same pages. */
  async reloaded(isWanted) {
    const fresh = new Listing(this.#start);
    while (fresh.pages < this.pages && fresh.hasMore && fresh.entries.size < KEYS_MAX)
      await fresh.loadPage(isWanted, Math.min(this.entries.size, fresh.entries.size + PAGE_KEYS));
    return fresh;
  }
}
