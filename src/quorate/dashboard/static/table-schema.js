// The keys and indexes of a DynamoDB table, from its description.

import { byId, fact, h, show, table } from "./dom.js";
import { shown } from "./names.js";

const TYPES = { S: "string", N: "number", B: "binary" };

export const indexesOf = (description) => [
  ...(description.LocalSecondaryIndexes ?? []),
  ...(description.GlobalSecondaryIndexes ?? []),
];
export const keysOf = ({ KeySchema }, kind) =>
  KeySchema.filter((one) => !kind || one.KeyType === kind).map((one) => one.AttributeName);
export const typeOf = (description, name) =>
  description.AttributeDefinitions.find((one) => one.AttributeName === name).AttributeType;
const described = (description, holder, kind) =>
  keysOf(holder, kind)
    .map((name) => `${shown(name)} (${TYPES[typeOf(description, name)]})`)
    .join(", ") || "none";

/** Changes if a table is replaced by one whose items must be queried differently. */
export const shapeOf = (description) =>
  JSON.stringify([
    description.AttributeDefinitions,
    description.KeySchema,
    indexesOf(description).map((one) => one.IndexName),
  ]);

/** `itemCount` is the element that shows the number of items. */
export function drawSchema(description, ttl, itemCount) {
  const indexes = indexesOf(description);
  show(
    byId("table-facts"),
    fact("Partition key", described(description, description, "HASH")),
    fact("Sort key", described(description, description, "RANGE")),
    fact("TTL attribute", shown(ttl ?? "none")),
    fact("Stream", description.StreamSpecification?.StreamViewType ?? "off"),
    fact("Items", itemCount, "table-count"),
  );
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
          h("td", {}, described(description, index, "HASH")),
          h("td", {}, described(description, index, "RANGE")),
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
}
