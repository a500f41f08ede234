// A DynamoDB table: its schema, and its items in columns. `item.js` edits one of them.

import { accessTo, dynamodb } from "./api.js";
import { byId, counted, fact, h, say, show, table } from "./dom.js";
import { editItem, plain } from "./item.js";
import { itemCountOf } from "./item-count.js";
import { shown, TABLE_PREFIX } from "./names.js";

const PAGE_ITEMS = 50;
const FILTERED_ITEMS = 500; // Read by each further request, if a filter leaves the page short.
const REQUESTS_MAX = 40; // For one page.
const ROWS_MAX = 2000;
const COLUMNS_MAX = 30;
const PREVIEW_LETTERS = 200;
const TYPES = { S: "string", N: "number", B: "binary" };
const itemCount = h("span");
let current = null; // The table's description.
let opened = null; // The name of the table. Replies for another one are dropped.
let latestCount = null; // Replies for earlier counts are dropped.
let result = null; // {request, items, token, isRead, isOwn}

const quoted = (name) => `"${name.replaceAll('"', '""')}"`;
const indexesOf = (description) => [
  ...(description.LocalSecondaryIndexes ?? []),
  ...(description.GlobalSecondaryIndexes ?? []),
];
const keysOf = ({ KeySchema }, kind) =>
  KeySchema.filter((one) => !kind || one.KeyType === kind).map((one) => one.AttributeName);
const typeOf = (name) => current.AttributeDefinitions.find((one) => one.AttributeName === name).AttributeType;
const described = (holder, kind) =>
  keysOf(holder, kind)
    .map((name) => `${shown(name)} (${TYPES[typeOf(name)]})`)
    .join(", ") || "none";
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
    (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && byId("statement-form").requestSubmit(),
  );
  byId("query-index").addEventListener("change", drawQueryFields);
  byId("items-more").addEventListener("click", () => load(result));
  byId("item-new").addEventListener(
    "click",
    () =>
      current &&
      editItem(
        current.TableName,
        Object.fromEntries(keysOf(current).map((name) => [name, { [typeOf(name)]: "" }])),
        true,
        onEdited,
      ),
  );
}

export async function openTable(name) {
  [opened, current, result] = [name, null, null];
  byId("table-title").textContent = name;
  for (const id of ["table-facts", "table-indexes", "query-keys", "items"]) show(byId(id));
  byId("items-more").hidden = true;
  itemCount.textContent = "…";
  try {
    const [{ Table }, { TimeToLiveDescription }] = await Promise.all(
      ["DescribeTable", "DescribeTimeToLive"].map((operation) => dynamodb(operation, { TableName: name })),
    );
    const { locked } = await accessTo(TABLE_PREFIX + name);
    if (name !== opened) return;
    for (const id of ["table-view", "item"]) byId(id).classList.toggle("locked", Boolean(locked));
    current = Table;
    drawSchema(TimeToLiveDescription.AttributeName);
    byId("statement").value = `SELECT * FROM ${quoted(name)}`;
    query();
  } catch (error) {
    if (name === opened) say(byId("items-note"), error.message, true);
  }
}

function drawSchema(ttl) {
  const indexes = indexesOf(current);
  show(
    byId("table-facts"),
    fact("Partition key", described(current, "HASH")),
    fact("Sort key", described(current, "RANGE")),
    fact("TTL attribute", shown(ttl ?? "none")),
    fact("Stream", current.StreamSpecification?.StreamViewType ?? "off"),
    fact("Items", itemCount, "table-count"),
  );
  drawCount();
  if (indexes.length) {
    table(
      byId("table-indexes"),
      ["index", "kind", "partition key", "sort key", "attributes"],
      indexes.map((index) =>
        h(
          "tr",
          {},
          h("th", { scope: "row" }, index.IndexName),
          h("td", {}, !index.IndexStatus ? "local" : index.IndexStatus === "ACTIVE" ? "global" : "global, being built"),
          h("td", {}, described(index, "HASH")),
          h("td", {}, described(index, "RANGE")),
          h(
            "td",
            {},
            index.Projection.ProjectionType === "ALL"
              ? "all"
              : ["keys", ...(index.Projection.NonKeyAttributes ?? [])].map(shown).join(", "),
          ),
        ),
      ),
    );
  }
  show(
    byId("query-index"),
    h("option", { value: "" }, "the table"),
    indexes.map((index) => h("option", {}, index.IndexName)),
  );
  byId("query-index").parentElement.hidden = !indexes.length;
  drawQueryFields();
}

async function drawCount() {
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
        `${shown(name)}${typeOf(name) === "B" ? ", in base64" : ""}`,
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
    Parameters: given.length ? given.map(([name, text]) => ({ [typeOf(name)]: text })) : undefined,
  });
}

function run(request) {
  if (result?.running && !result.isRead) return; // A double click must not repeat a write.
  result = { request, items: [], isRead: /^(\s|--.*\n|\/\*[\s\S]*?\*\/)*select\b/i.test(request.Statement) };
  load(result);
}

async function load(own) {
  if (own.running) return;
  if (own.items.length >= ROWS_MAX) own.items = [];
  const wanted = own.items.length + PAGE_ITEMS;
  Object.assign(own, { running: true, error: "" });
  say(byId("items-note"), "Running …");
  try {
    for (
      let count = 0;
      count < REQUESTS_MAX && own === result && own.items.length < wanted && (!count || own.token);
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
    own.error = !own.isRead && [0, 500].includes(error.status) ? `Outcome unknown: ${error.message}` : error.message;
  }
  own.running = false;
  if (own === result) drawItems();
  if (!own.isRead) drawCount();
}

function drawItems() {
  const { items, token, error, isRead, isOwn } = result;
  const keys = isOwn ? keysOf(current) : [];
  const present = new Set(items.flatMap((item) => Object.keys(item)));
  const columns = [...new Set([...keys.filter((name) => present.has(name)), ...[...present].sort()])];
  table(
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
  const open = () =>
    editItem(current.TableName, Object.fromEntries(keys.map((name) => [name, item[name]])), false, onEdited);
  return h(
    "tr",
    {},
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

/** Update the list after an edit, without losing the query. `item` is null if it was deleted. */
function onEdited(key, item) {
  if (!result) return;
  const at = result.items.findIndex((one) =>
    Object.keys(key).every((name) => JSON.stringify(one[name]) === JSON.stringify(key[name])),
  );
  if (result.isOwn) result.items.splice(Math.max(0, at), at < 0 ? 0 : 1, ...(item ? [item] : []));
  drawItems();
  if (at < 0 || !item) drawCount();
  say(byId("items-note"), item ? "Saved." : "Deleted.");
}
