// Socket.IO's three adapters for Redis: three servers at different nodes, each with one browser.
// The arguments are the nodes' ports.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout } from "node:timers/promises";
import { createAdapter, createShardedAdapter } from "@socket.io/redis-adapter";
import { createAdapter as createStreamsAdapter } from "@socket.io/redis-streams-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

async function start(adapter, port) {
  const clients = await Promise.all([0, 1].map(() => createClient({ url: `redis://127.0.0.1:${port}` }).connect()));
  const http = createServer();
  const server = new Server(http, { adapter: adapter(...clients) });
  server.on("port", (reply) => reply(port));
  await once(http.listen(0, "127.0.0.1"), "listening");
  const browser = io(`http://127.0.0.1:${http.address().port}`);
  const [socket] = await once(server, "connection");
  await socket.join("room");
  return { server, browser };
}

const ports = process.argv.slice(2);
for (const adapter of [createAdapter, createShardedAdapter, (client) => createStreamsAdapter(client)]) {
  const hosts = await Promise.all(ports.map((port) => start(adapter, port)));
  const { server } = hosts[0];
  // The servers subscribe in the background.
  while ((await server.of("/").adapter.serverCount()) < ports.length) await setTimeout(50);
  assert.equal((await server.in("room").fetchSockets()).length, ports.length);
  assert.deepEqual((await server.serverSideEmitWithAck("port")).sort(), ports.slice(1).sort());
  const received = hosts.map(({ browser }) => new Promise((resolve) => browser.once("message", resolve)));
  server.to("room").emit("message", "hello");
  assert.deepEqual(await Promise.all(received), ports.map(() => "hello"));
}
process.exit(0);
