// ElectroDB over the JavaScript v3 client. The argument is the endpoint.
import assert from "node:assert/strict";
import { CreateTableCommand, DynamoDBClient, waitUntilTableExists } from "@aws-sdk/client-dynamodb";
import { Entity, Service } from "electrodb";

const client = new DynamoDBClient({ endpoint: process.argv[2] });
const keys = (hash, range) => [{ AttributeName: hash, KeyType: "HASH" }, { AttributeName: range, KeyType: "RANGE" }];
await client.send(new CreateTableCommand({
  TableName: "tasks",
  BillingMode: "PAY_PER_REQUEST",
  AttributeDefinitions: ["pk", "sk", "gpk", "gsk"].map((AttributeName) => ({ AttributeName, AttributeType: "S" })),
  KeySchema: keys("pk", "sk"),
  GlobalSecondaryIndexes: [{ IndexName: "gsi", KeySchema: keys("gpk", "gsk"), Projection: { ProjectionType: "ALL" } }],
}));
await waitUntilTableExists({ client, maxWaitTime: 30 }, { TableName: "tasks" });

const task = new Entity({
  model: { entity: "task", version: "1", service: "app" },
  attributes: {
    project: { type: "string" },
    id: { type: "string" },
    user: { type: "string" },
    points: { type: "number" },
    notes: { type: "list", items: { type: "string" } },
  },
  indexes: {
    byProject: { pk: { field: "pk", composite: ["project"] }, sk: { field: "sk", composite: ["id"] } },
    byUser: { index: "gsi", pk: { field: "gpk", composite: ["user"] }, sk: { field: "gsk", composite: ["id"] } },
  },
}, { client, table: "tasks" });

await task.put([..."abcdef"].map((id, points) => ({ project: "p", id, user: `u${points % 2}`, points }))).go();
await assert.rejects(task.create({ project: "p", id: "a", user: "u0" }).go(), /conditional request failed/);
const patched = await task.patch({ project: "p", id: "a" }).add({ points: 7 }).append({ notes: ["n"] }).go({ response: "all_new" });
assert.deepEqual([patched.data.points, patched.data.notes], [7, ["n"]]);
const found = await task.query.byUser({ user: "u0" }).where(({ points }, { gt }) => gt(points, 2)).go({ pages: "all", order: "desc" });
assert.deepEqual(found.data.map(({ id }) => id), ["e", "a"]);
const outcome = await new Service({ task }).transaction.write(({ task }) => [
  task.delete({ project: "p", id: "b" }).commit(),
  task.create({ project: "p", id: "c", user: "u0" }).commit(),
]).go();
assert.deepEqual(outcome.data.map(({ code }) => code), ["None", "ConditionalCheckFailed"]);
assert.equal((await task.query.byProject({ project: "p" }).between({ id: "b" }, { id: "d" }).go()).data.length, 3);
