// rate-limiter-flexible with ioredis.

import assert from "node:assert/strict";
import { Redis } from "ioredis";
import { RateLimiterRedis, RateLimiterRedisNonAtomic } from "rate-limiter-flexible";

let storeClient;

export function setup(port) {
  storeClient = new Redis({ host: "127.0.0.1", port });
}

async function useUp(limiter, key) {
  for (const left of [2, 1, 0]) assert.equal((await limiter.consume(key)).remainingPoints, left);
  await assert.rejects(limiter.consume(key), (refusal) => refusal.remainingPoints === 0);
  assert.equal(await limiter.delete(key), true);
  assert.equal((await limiter.consume(key)).remainingPoints, 2);
}

export async function test_without_duration() {
  await useUp(new RateLimiterRedis({ storeClient, points: 3, duration: 0, keyPrefix: "forever" }), "user");
}

export async function test_non_atomic() {
  await useUp(new RateLimiterRedisNonAtomic({ storeClient, points: 3, duration: 60, keyPrefix: "simple" }), "user");
}

export async function test_block() {
  const limiter = new RateLimiterRedis({ storeClient, points: 3, duration: 60, keyPrefix: "blocked" });
  await limiter.block("user", 30);
  const found = await limiter.get("user");
  assert.equal(found.remainingPoints, 0);
  assert.ok(found.msBeforeNext > 20_000 && found.msBeforeNext <= 30_000, found.msBeforeNext);
}

export async function test_with_duration() {
  await useUp(new RateLimiterRedis({ storeClient, points: 3, duration: 60 }), "user");
}

async function checkRace(ports, options) {
  const consume = async (port) => {
    const limiter = new RateLimiterRedis({ storeClient: new Redis({ host: "127.0.0.1", port }), points: 200, ...options });
    const counts = [];
    for (let turn = 0; turn < 100; turn++) {
      const result = await limiter.consume("user").catch((refusal) => refusal);
      if (result instanceof Error) throw result;
      counts.push(result.consumedPoints);
    }
    return counts;
  };
  const counts = (await Promise.all(ports.map(consume))).flat().sort((one, other) => one - other);
  assert.deepEqual(counts, counts.map((_, place) => place + 1));
}

export async function test_racing_without_duration(ports) {
  await checkRace(ports, { duration: 0, keyPrefix: "racing-forever" });
}

export async function test_racing_with_duration(ports) {
  await checkRace(ports, { duration: 60, keyPrefix: "racing" });
}
