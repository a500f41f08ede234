// BullMQ. tests/foreign/job_queues.py describes the arguments.

import { appendFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { Queue, Worker } from "bullmq";

const [role, port] = process.argv.slice(2);
const concurrency = Number(process.env.JOBS_AT_ONCE ?? 1);
const password = process.env.JOBS_PASSWORD;
const sentinels = process.env.JOBS_SENTINELS?.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const failover = { name: "mymaster", sentinels, failoverDetector: true, sentinelCommandTimeout: 1000 };
const options = {
  connection: sentinels
    ? { ...failover, password, sentinelPassword: password }
    : { host: "127.0.0.1", port: Number(port) },
};

if (role === "work") {
  const record = async (job) => appendFileSync(process.env.JOBS_FILE, `${job.data.number} ${port}\n`);
  new Worker("jobs", record, { ...options, concurrency }).on("error", (error) => console.error("ERROR", error));
} else {
  const queue = new Queue("jobs", options).on("error", (error) => console.error("ERROR", error));
  const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  const produce = async () => {
    for await (const line of lines) {
      try {
        await queue.add("record", { number: Number(line) });
        console.log("accepted");
      } catch (error) {
        console.log(`failed: ${error.message}`);
      }
    }
  };
  await Promise.all(Array.from({ length: concurrency }, produce));
  await queue.close();
}
