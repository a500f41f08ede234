// Reads the list of buckets, and notices when one is flushed, loaded or rolled back.

import { get } from "./api.js";
import { follow, refresh } from "./follow.js";
import { escaped, shown, TABLES_BUCKET } from "./names.js";

const EPOCHS_POLL_MS = 1000;
export const BUCKET_PAGES = 50;

/** Yield the list after each page, as a document of /v1/buckets. It has a `cursor` while there are more pages. */
export async function* bucketPages(pagesMax = BUCKET_PAGES, withDead = false) {
  const found = new Map();
  let list = {};
  for (let count = 0; count < pagesMax && (!count || list.cursor); count += 1) {
    const page = await get(`/v1/buckets?dead=${withDead}${list.cursor ? `&cursor=${list.cursor}` : ""}`);
    for (const one of page.buckets) if (one.bucket !== TABLES_BUCKET) found.set(escaped(one.bucket), one);
    const buckets = [...found.values()].sort((one, other) =>
      shown(one.bucket).localeCompare(shown(other.bucket), "en", { numeric: true }),
    );
    list = { undo: [], ...list, ...page, buckets, cursor: page.cursor };
    yield list;
  }
}

/** Refresh this view when all keys of a bucket change at once. Its own reads may be too costly to repeat soon. */
export function followEpochs(view) {
  let version;
  follow(view, EPOCHS_POLL_MS, async () => {
    const page = await get("/v1/buckets?configured=true").catch(() => null); // The view's own reads report the error.
    if (!page || page.epochs_version === version) return;
    version = page.epochs_version;
    refresh();
  });
}
