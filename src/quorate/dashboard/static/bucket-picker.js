// The Data view's list of buckets and tables.

import { dynamodb } from "./api.js";
import { BUCKET_PAGES, bucketPages } from "./bucket-list.js";
import { badge, byId, counted, h, say, size, sum } from "./dom.js";
import { follow, isForbidden, refresh, update } from "./follow.js";
import { ALL, escaped, isTable, kindOf, linkTo, same, shown, TABLE_PREFIX } from "./names.js";

const POLL_MS = 5000;
const pagesMax = { buckets: BUCKET_PAGES, tables: 1 };
let buckets = [];
let tables = []; // Their buckets.
let isLoaded = false;
let areTablesForbidden = false;
let chosen; // May be `ALL`.

export const bucketNames = () => buckets.map((one) => one.bucket);

/** `onListed(first)` is called after each read, with the first bucket or table, if there is any. */
export function setUpPicker(onListed) {
  const more = (part, count) => () => {
    pagesMax[part] += count;
    refresh();
  };
  byId("data-more-buckets").addEventListener("click", more("buckets", BUCKET_PAGES));
  byId("data-more-tables").addEventListener("click", more("tables", 1));
  follow("data", POLL_MS, () => load(onListed));
}

export function markBucket(bucket) {
  chosen = bucket;
  draw();
}

async function load(onListed) {
  const take = (list) => {
    buckets = list.buckets.filter((one) => !isTable(one.bucket));
    draw();
    onListed(buckets[0]?.bucket ?? tables[0]);
  };
  try {
    let list;
    for await (list of bucketPages(pagesMax.buckets)) {
      if (isLoaded) continue; // A part of the list would replace all of it.
      say(byId("data-note"), "Counting …");
      take(list);
    }
    isLoaded = true;
    byId("data-more-buckets").hidden = !list.cursor;
    const note = `Counts are estimates${list.incomplete ? ", and some replicas did not answer" : ""}.`;
    say(byId("data-note"), list.buckets.length ? note : "There are no keys to show.");
    tables = list.buckets.some((one) => isTable(one.bucket)) && !areTablesForbidden ? await readTables() : [];
    take(list);
  } catch (error) {
    say(byId("data-note"), error.message, true);
  }
}

async function readTables() {
  const names = [];
  let after;
  try {
    for (let count = 0; count < pagesMax.tables && (!count || after); count += 1) {
      const page = await dynamodb("ListTables", { ExclusiveStartTableName: after });
      names.push(...page.TableNames.map((name) => TABLE_PREFIX + name));
      after = page.LastEvaluatedTableName;
    }
  } catch (error) {
    areTablesForbidden = isForbidden(error);
    say(byId("data-note"), `The tables cannot be listed: ${error.message}`, true);
    return tables;
  }
  byId("data-more-tables").hidden = !after;
  return names;
}

function draw() {
  const pick = (name, label, note, kind) =>
    h(
      "li",
      {},
      h(
        "a",
        { href: linkTo(name), id: `pick-${escaped(name)}`, "aria-current": same(name, chosen) && "true" },
        h("span", { class: "bar" }, h("span", { class: "name" }, label), kind && badge(`kind ${kind}`, kind)),
        note && h("span", { class: "note" }, note),
      ),
    );
  const amount = (some) =>
    `${counted(sum(some.map((one) => one.keys ?? 0)), "key")} · ${size(sum(some.map((one) => one.bytes ?? 0)))}`;
  update(
    byId("data-buckets"),
    buckets.length > 0 && pick(ALL, "All buckets", amount(buckets)),
    buckets.map((one) => pick(one.bucket, shown(one.bucket), amount([one]), kindOf(one))),
  );
  const listed = buckets.find((one) => same(one.bucket, chosen));
  const isLocked = listed?.may_write === false || Boolean(listed?.properties.read_only);
  byId("key-new").hidden = isLocked;
  byId("keys-flush").hidden = isLocked || !listed;
  update(
    byId("data-tables"),
    tables.map((name) => pick(name, name.slice(TABLE_PREFIX.length))),
  );
  byId("data-tables-part").hidden = !tables.length;
}
