// Uses the types that openapi-typescript has generated in api.d.ts. The argument is the node's URL.
import assert from "node:assert/strict";
import createClient from "openapi-fetch";
import type { components, paths } from "./api.js";

type Key = components["schemas"]["KeyDocument"];
const client = createClient<paths>({ baseUrl: process.argv[2] });
const KEY = "/v1/buckets/{bucket}/keys/{key}";
const path = { bucket: "typescript", key: "a/b c" };

async function read(): Promise<Key> {
  const { data, error } = await client.GET(`${KEY}/siblings`, { params: { path } });
  return data ?? assert.fail(error.detail);
}

async function write(key: Key, json: string[], ttl?: number) {
  const body = { ...key, siblings: [{ json }] };
  assert.ifError((await client.PUT(`${KEY}/siblings`, { params: { path, query: { ttl } }, body })).error);
}

const absent = await read();
await write(absent, ["milk"], 600);
await write(absent, ["eggs"], 600);
const both = await read();
await write(both, both.siblings.flatMap((sibling) => sibling.json as string[]).toSorted());
const merged = await read();
assert.deepEqual(merged.siblings.map((sibling) => sibling.json), [["eggs", "milk"]]);
assert.equal(merged.expires, both.expires ?? "missing");
await client.DELETE(KEY, { params: { path, header: { "Quorate-Context": merged.context } } });
assert.deepEqual((await read()).siblings, []);

const headers = { "Content-Type": "text/plain" };
await client.PUT(KEY, { params: { path }, headers, body: "raw", bodySerializer: (body) => body });
assert.equal((await client.GET(KEY, { params: { path }, parseAs: "text" })).data, "raw");
const count = { ...path, key: "count" };
assert.equal((await client.POST(KEY, { params: { path: count }, body: 5, parseAs: "text" })).data, "5");

const params = { path: { bucket: "typescript-orders" } };
await client.PUT("/v1/buckets/{bucket}", { params, body: { conflicts: "none" } });
const body = { writes: [{ key: "order", value: "milk" }] };
assert.ifError((await client.POST("/v1/buckets/{bucket}/transaction", { params, body })).error);
assert.equal((await client.GET("/v1/cluster")).data?.members.length, 3);
