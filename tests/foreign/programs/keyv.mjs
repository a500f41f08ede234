// Keyv with @keyv/redis.

import assert from "node:assert/strict";
import KeyvRedis, { Keyv, createKeyv } from "@keyv/redis";

let url;

export function setup(port) {
  url = `redis://127.0.0.1:${port}`;
}

export async function test_values() {
  const keyv = createKeyv(url);
  assert.equal(await keyv.set("object", { a: [1, null] }), true);
  assert.deepEqual(await keyv.get("object"), { a: [1, null] });
  assert.equal(await keyv.has("object"), true);
  assert.equal(await keyv.delete("object"), true);
  assert.equal(await keyv.get("object"), undefined);
  assert.equal(await keyv.delete("object"), false);
}

export async function test_many() {
  const keyv = new Keyv(new KeyvRedis(url), { namespace: "many" });
  const numbers = [...Array(50).keys()];
  const keys = numbers.map((number) => `key ${number}`);
  await keyv.setMany(numbers.map((number) => ({ key: keys[number], value: number, ttl: 60_000 })));
  assert.deepEqual(await keyv.getMany(keys), numbers);
  assert.deepEqual(await keyv.hasMany([keys[0], "missing"]), [true, false]);
  await keyv.deleteMany(keys.slice(1));
  assert.deepEqual(await keyv.getMany(keys.slice(0, 2)), [0, undefined]);
}

export async function test_lifetimes() {
  const store = new KeyvRedis(url);
  const keyv = new Keyv(store, { namespace: "lifetimes" });
  await keyv.set("short", "value", 60_000);
  const client = await store.getClient();
  const [key] = await client.keys("lifetimes*short");
  const ttl = await client.pTTL(key);
  assert.ok(ttl > 50_000 && ttl <= 60_000, ttl);
}

export async function test_clear() {
  const one = new Keyv(new KeyvRedis(url), { namespace: "one" });
  const two = new Keyv(new KeyvRedis(url), { namespace: "two" });
  await one.set("key", 1);
  await two.set("key", 2);
  const found = [];
  for await (const entry of one.iterator()) found.push(entry);
  assert.deepEqual(found, [["key", 1]]);
  await one.clear();
  assert.equal(await one.get("key"), undefined);
  assert.equal(await two.get("key"), 2);
}

export async function test_racing_batches(ports) {
  const keys = [...Array(10).keys()].map((number) => `key ${number}`);
  const race = async (port) => {
    const keyv = new Keyv(new KeyvRedis(`redis://127.0.0.1:${port}`), { namespace: "racing" });
    keyv.on("error", assert.ifError);
    for (let turn = 0; turn < 100; turn++) {
      if (turn % 5 === 4) await keyv.deleteMany(keys);
      else await keyv.setMany(keys.map((key) => ({ key, value: `${port} ${turn}`, ttl: 60_000 })));
      assert.equal(new Set(await keyv.getMany(keys)).size, 1);
      assert.equal(new Set(await keyv.hasMany(keys)).size, 1);
    }
  };
  await Promise.all(ports.map(race));
}
