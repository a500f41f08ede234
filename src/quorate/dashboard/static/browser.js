// The Data view: shows the bucket, table or key that the address names.

import { followEpochs } from "./bucket-list.js";
import { bucketNames, markBucket, setUpPicker } from "./bucket-picker.js";
import { byId, say } from "./dom.js";
import { closeEntry, openEntry, setUpEntry } from "./entry.js";
import { flushBucket } from "./flush.js";
import { refresh } from "./follow.js";
import { closeKeyList, listKeys, markKey, setUpKeyList } from "./key-list.js";
import { isPattern, literally } from "./key-search.js";
import { ALL, isTable, linkTo, same, TABLE_PREFIX } from "./names.js";
import { newEntry, resumeNewEntry } from "./new-entry.js";
import { closeTable, openTable } from "./tables.js";

let bucket; // May be `ALL`.

const bucketOfNewKey = (chosen = "") => (chosen === ALL ? "" : chosen);

export function setUpBrowser() {
  byId("search-form").addEventListener("submit", (event) => {
    event.preventDefault();
    choose(bucket ?? ALL, byId("search-prefix").value);
  });
  byId("keys-everywhere").addEventListener("click", () => {
    const text = byId("search-prefix").value;
    history.pushState(null, "", linkTo(ALL));
    choose(ALL, isPattern(text) ? text : `*${literally(text)}*`);
  });
  byId("key-new").addEventListener("click", () => {
    history.pushState(null, "", bucket === undefined ? "#data" : linkTo(bucket)); // So the open key's link works again.
    markKey([]);
    newEntry(bucketOfNewKey(bucket));
  });
  byId("keys-flush").addEventListener("click", () => flushBucket(bucket, byId("keys-result")));
  for (const id of ["keys", "data-buckets", "data-tables"]) byId(id).addEventListener("keydown", onArrow);
  setUpPicker((first) => bucket === undefined && first !== undefined && choose(first, ""));
  setUpKeyList();
  setUpEntry();
  followEpochs("data");
}

/** Show a bucket, and one of its keys. Both are optional. After `ALL`, the key comes with its own bucket. */
export function openData(newBucket = bucket, ...rest) {
  const names = newBucket === ALL ? rest : [newBucket, ...rest];
  if (names.length < 2 || isTable(names[0])) closeEntry();
  else openEntry(names[0], names[1]);
  if (names.length < 2) resumeNewEntry(bucketOfNewKey(newBucket));
  markKey(names);
  if (newBucket !== undefined && !same(bucket, newBucket)) choose(newBucket, "");
  if (names.length < 2 || !bucketNames().length) refresh();
}

function choose(newBucket, text) {
  bucket = newBucket;
  byId("search-prefix").value = text;
  say(byId("keys-result"), "");
  markBucket(bucket);
  byId("table-view").hidden = !isTable(bucket);
  byId("keys-card").hidden = byId("entry-cards").hidden = isTable(bucket);
  if (isTable(bucket)) {
    closeKeyList();
    openTable(bucket.slice(TABLE_PREFIX.length));
  } else {
    closeTable();
    listKeys(bucket, text, bucketNames());
  }
}

function onArrow(event) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step) return;
  event.preventDefault();
  const links = [...event.currentTarget.querySelectorAll("a")];
  links[links.indexOf(event.target) + step]?.focus();
}
