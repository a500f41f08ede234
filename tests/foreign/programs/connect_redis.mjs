// connect-redis with express-session: a site that counts a visitor's views.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { RedisStore } from "connect-redis";
import session from "express-session";
import { createClient } from "redis";

let store;
let site;

export async function setup(port) {
  [store, site] = await startSite(port);
}

async function startSite(port) {
  const client = createClient({ url: `redis://127.0.0.1:${port}` });
  await client.connect();
  const store = new RedisStore({ client, prefix: "myapp:" });
  const sessions = session({ store, resave: false, saveUninitialized: false, secret: "secret" });
  const server = createServer((request, response) =>
    sessions(request, response, () => {
      if (request.url === "/leave") return request.session.destroy(() => response.end("bye"));
      request.session.views = (request.session.views ?? 0) + 1;
      return response.end(String(request.session.views));
    }),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  return [store, `http://127.0.0.1:${server.address().port}`];
}

function openBrowser() {
  let cookie = "";
  return async (path, at = site) => {
    const response = await fetch(at + path, { headers: { cookie } });
    cookie = response.headers.get("set-cookie")?.split(";")[0] ?? cookie;
    return response.text();
  };
}

export async function test_sessions() {
  const visit = openBrowser();
  const visitAsOther = openBrowser();
  for (const views of ["1", "2", "3"]) assert.equal(await visit("/"), views);
  assert.equal(await visitAsOther("/"), "1");
  assert.equal(await visit("/leave"), "bye");
  assert.equal(await visit("/"), "1");
  assert.equal(await visitAsOther("/"), "2");
}

export async function test_all_sessions() {
  await store.clear();
  await openBrowser()("/");
  await openBrowser()("/");
  assert.equal(await store.length(), 2);
  assert.deepEqual((await store.all()).map((found) => found.views), [1, 1]);
  assert.equal((await store.ids()).length, 2);
  await store.clear();
  assert.equal(await store.length(), 0);
}

export async function test_visitors_change_sites(ports) {
  const sites = await Promise.all(ports.map(startSite));
  const browse = async (first) => {
    const visit = openBrowser();
    for (let turn = 0; turn < 100; turn++) assert.equal(await visit("/", sites[(first + turn) % sites.length][1]), `${turn + 1}`);
  };
  await Promise.all(ports.map(browse));
}
