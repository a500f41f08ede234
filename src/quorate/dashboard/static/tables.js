// A DynamoDB table: its items in columns, and the forms that query them. `item.js` edits one of them.

import { accessTo, dynamodb } from "./api.js";
import { byId, counted, h, say, show } from "./dom.js";
import { onEnter } from "./fields.js";
import { follow, isForbidden, refresh, updateTable } from "./follow.js";
import { editItem } from "./item.js";
import { plain } from "./item-attributes.js";
import { itemCountOf } from "./item-count.js";
import { shown, TABLE_PREFIX } from "./names.js";
import { mayBeDone } from "./outcome.js";
import { drawSchema, indexesOf, keysOf, shapeOf, typeOf } from "./table-schema.js";

const PAGE_ITEMS = 50;
const FILTERED_ITEMS = 500; // Read by each further request, if a filter leaves the page short.
const REQUESTS_MAX = 40; // For one page.
const ROWS_MAX = 2000;
const COLUMNS_MAX = 30;
const PREVIEW_LETTERS = 200;
const POLL_MS = 3000;
const COUNT_POLL_MS = 30000; // Counting scans the items.
const SELECT = /^(\s|--.*\n|\/\*((?!\*\/)[\s\S])*\*\/)*select\b/i; // The page repeats such a statement.
const itemCount = h("span");
const statements = new Map(); // What the user has typed, by table.
let current = null; // The table's description.
let opened = null; // The name of the table. Replies for another one are dropped.
let latestCount = null; // Replies for earlier counts are dropped.
let result = null; // {request, items, start, token, isRead, isOwn, running, error, isRefused}. `start` is the token of the first item.
let isRefused = false; // The user may not read the table.

const quoted = (name) => `"${name.replaceAll('"', '""')}"`;
const chosenIndex = () => indexesOf(current).find((index) => index.IndexName === byId("query-index").value);

export function setUpTables() {
  const onSubmit = (id, action) =>
    byId(id).addEventListener("submit", (event) => {
      event.preventDefault();
      if (current) action();
    });
  onSubmit("query-form", query);
  onSubmit("statement-form", () => run({ Statement: byId("statement").value }));
  byId("statement").addEventListener(
    "keydown",
    onEnter(() => byId("statement-form").requestSubmit()),
  );
  byId("statement").addEventListener("input", ({ target }) => statements.set(opened, target.value));
  byId("query-index").addEventListener("change", drawQueryFields);
  byId("items-more").addEventListener("click", () => load(result));
  byId("item-new").addEventListener(
    "click",
    () =>
      current &&
      editItem(
        current.TableName,
        Object.fromEntries(keysOf(current).map((name) => [name, { [typeOf(current, name)]: "" }])),
        true,
        onEdited,
      ),
  );
  follow("data", POLL_MS, reload);
  follow("data", COUNT_POLL_MS, drawCount);
}

export function closeTable() {
  [opened, current, result, isRefused] = [null, null, null, false];
  for (const id of ["table-facts", "table-indexes", "query-keys", "items", "items-result"]) show(byId(id));
  byId("items-more").hidden = true;
}

export function openTable(name) {
  closeTable();
  opened = name;
  byId("table-title").textContent = name;
  reload();
}

/** Read the table's description, and repeat the query. The table may have been deleted, brought back or replaced. */
async function reload() {
  const name = opened;
  if (name === null || isRefused) return;
  try {
    const [{ Table }, { TimeToLiveDescription }] = await Promise.all(
      ["DescribeTable", "DescribeTimeToLive"].map((operation) => dynamodb(operation, { TableName: name })),
    );
    const { locked } = await accessTo(TABLE_PREFIX + name);
    if (name !== opened) return;
    for (const id of ["table-view", "item"]) byId(id).classList.toggle("locked", Boolean(locked));
    const isSame = current && shapeOf(current) === shapeOf(Table);
    current = Table;
    drawSchema(Table, TimeToLiveDescription.AttributeName, itemCount);
    await (isSame ? repeatQuery() : begin());
  } catch (error) {
    if (name !== opened) return;
    const isGone = error.document?.__type?.endsWith("ResourceNotFoundException");
    if (isGone) closeTable();
    [opened, isRefused] = [name, isForbidden(error)];
    say(byId("items-note"), isGone ? "This table does not exist." : error.message, true);
  }
}

async function repeatQuery() {
  const old = result;
  if (!old?.isRead || old.running || old.isRefused) return;
  const { start, token, items } = old;
  const fresh = { request: old.request, isRead: true, items: [], start, token: start };
  const isWanted = () => old === result && !old.running && old.token === token;
  await read(fresh, Math.max(PAGE_ITEMS, items.length), isWanted);
  if (!isWanted()) return;
  result = fresh;
  drawItems();
  if (fresh.items.length !== items.length) drawCount();
}

/** Show the first items of a table that was not shown before. */
function begin() {
  const indexes = indexesOf(current);
  itemCount.textContent = "…";
  drawCount();
  byId("statement").value = statements.get(opened) || `SELECT * FROM ${quoted(opened)}`;
  show(
    byId("query-index"),
    h("option", { value: "" }, "the table"),
    indexes.map((index) => h("option", {}, index.IndexName)),
  );
  byId("query-index").parentElement.hidden = !indexes.length;
  drawQueryFields();
  query();
}

async function drawCount() {
  if (!current) return;
  const own = { name: opened };
  latestCount = own;
  const text = await itemCountOf(own.name);
  if (own === latestCount && own.name === opened) itemCount.textContent = text;
}

function drawQueryFields() {
  show(
    byId("query-keys"),
    keysOf(chosenIndex() ?? current).map((name, at) =>
      h(
        "label",
        { class: "grow" },
        `${shown(name)}${typeOf(current, name) === "B" ? ", in base64" : ""}`,
        h("input", {
          id: `query-key-${at}`,
          type: "search",
          autocomplete: "off",
          spellcheck: "false",
          placeholder: "any",
        }),
      ),
    ),
  );
}

/** Find the items whose keys equal the fields that are filled in. */
function query() {
  const index = chosenIndex();
  const given = keysOf(index ?? current)
    .map((name, at) => [name, byId(`query-key-${at}`).value])
    .filter(([, text]) => text);
  const where = given.length ? ` WHERE ${given.map(([name]) => `${quoted(name)} = ?`).join(" AND ")}` : "";
  run({
    Statement: `SELECT * FROM ${quoted(current.TableName)}${index ? `.${quoted(index.IndexName)}` : ""}${where}`,
    Parameters: given.length ? given.map(([name, text]) => ({ [typeOf(current, name)]: text })) : undefined,
  });
}

function run(request) {
  if (result?.running && !result.isRead) return; // A double click must not repeat a write.
  result = { request, items: [], isRead: SELECT.test(request.Statement) };
  say(byId("items-result"), "");
  load(result);
}

async function load(own) {
  if (own.running) return;
  if (own.items.length >= ROWS_MAX) Object.assign(own, { items: [], start: own.token });
  own.running = true;
  say(byId("items-note"), "Running …");
  await read(own, own.items.length + PAGE_ITEMS, () => own === result);
  own.running = false;
  if (own === result) drawItems();
  if (!own.isRead) drawCount();
}

/** Run the request of `own` until that has `wanted` items. */
async function read(own, wanted, isWanted) {
  own.error = "";
  try {
    for (
      let count = 0;
      count < REQUESTS_MAX && isWanted() && own.items.length < wanted && (!count || own.token);
      count += 1
    ) {
      const page = await dynamodb("ExecuteStatement", {
        ...own.request,
        NextToken: own.token,
        Limit: count ? FILTERED_ITEMS : PAGE_ITEMS,
        ReturnConsumedCapacity: "TOTAL",
      });
      own.items.push(...page.Items);
      own.token = page.NextToken;
      own.isOwn = page.ConsumedCapacity.TableName === opened; // A statement can name any table.
    }
  } catch (error) {
    own.error = !own.isRead && mayBeDone(error) ? `Outcome unknown: ${error.message}` : error.message;
    own.isRefused = error.status === 400;
  }
}

function drawItems() {
  const { items, token, error, isRead, isOwn } = result;
  const keys = isOwn ? keysOf(current) : [];
  const present = new Set(items.flatMap((item) => Object.keys(item)));
  const columns = [...new Set([...keys.filter((name) => present.has(name)), ...[...present].sort()])];
  updateTable(
    byId("items"),
    columns.slice(0, COLUMNS_MAX).map(shown),
    items.map((item, at) => row(item, at, columns.slice(0, COLUMNS_MAX), keys)),
    error ? " " : !isRead ? "Done." : token ? "No items found so far." : "No items found.",
  );
  byId("items-more").hidden = !token;
  const further = columns.length > COLUMNS_MAX ? `. Open an item to see more than ${COLUMNS_MAX} attributes` : "";
  say(
    byId("items-note"),
    error ||
      (isRead ? `${counted(items.length, "item")}${token ? " so far" : ""}${further}` : "The statement has run."),
    Boolean(error),
  );
}

function row(item, at, columns, keys) {
  const hasKey = keys.length > 0 && keys.every((name) => Object.hasOwn(item, name));
  const key = Object.fromEntries(keys.map((name) => [name, item[name]]));
  const open = () => editItem(current.TableName, key, false, onEdited);
  return h(
    "tr",
    { data: { key: JSON.stringify(key) } },
    columns.map((name, column) => {
      const text = Object.hasOwn(item, name) ? shown(plain(item[name]).slice(0, PREVIEW_LETTERS)) : "";
      if (column || !hasKey) return h("td", { title: text }, text);
      return h(
        "th",
        { scope: "row", title: text },
        h("button", { type: "button", class: "link", id: `item-${at}`, on: { click: open } }, text),
      );
    }),
  );
}

function onEdited(text, isBad) {
  say(byId("items-result"), text, isBad);
  refresh();
}
