// Bull: a producer, a worker and an operator, each at its own node. The arguments are the nodes' ports.

import assert from "node:assert/strict";
import Queue from "bull";

const [producer, worker, operator] = process.argv.slice(2).map((port) => new Queue("mail", `redis://127.0.0.1:${port}`));

const waiting = await Promise.all(["a1", "a2", "b1", "c1"].map((jobId) => producer.add({}, { jobId, delay: 600_000 })));
await operator.removeJobs("a*");
await waiting[2].remove();
assert.deepEqual((await operator.getDelayed()).map((job) => job.id), ["c1"]);

worker.process(2, async (job) => {
  if (job.data.fails && !job.attemptsMade) throw new Error("once");
  return 2 * job.data.number;
});
const numbers = [1, 2, 3, 4, 5];
const jobs = await Promise.all(
  numbers.map((number) => producer.add({ number, fails: number === 2 }, { attempts: 2, delay: number === 3 ? 300 : 0 })),
);
assert.deepEqual(await Promise.all(jobs.map((job) => job.finished())), [2, 4, 6, 8, 10]);
assert.equal((await operator.getWorkers()).length, 1);
assert.equal((await operator.clean(0, "completed")).length, numbers.length);
await operator.obliterate({ force: true });
assert.equal(await producer.count(), 0);
process.exit(0);
