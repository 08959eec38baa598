// The Node.js programs: `programs.mjs NAME PORT PORT PORT`, beside their packages. See run.py.
import { deepStrictEqual as same, rejects } from "node:assert";
import { once } from "node:events";
import { readFileSync } from "node:fs";

import { RedisStore as SessionStore } from "connect-redis";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import Redis from "ioredis";
import { RedisStore as LimitStore } from "rate-limit-redis";
import { createClient } from "redis";

const [name, ...ports] = process.argv.slice(2);
const urls = ports.map((port) => `redis://127.0.0.1:${port}`);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const add = { numberOfKeys: 1, lua: "return redis.call('incrby', KEYS[1], ARGV[1])" };

async function useIoredis(client, subscriber, p) {
  same([await client.set(p + "a", 1, "EX", 100), await client.set(p + "a", 2, "NX")], ["OK", null]);
  client.defineCommand("add", add);
  same([await client.add(p + "a", 2), await client.add(p + "a", 2)], [3, 5]);
  const replies = await client.multi().incr(p + "a").hset(p + "h", { f: 1 }).sadd(p + "s", "x", "y").exec();
  same(replies, [[null, 6], [null, 1], [null, 2]]);
  same(await client.pipeline().hgetall(p + "h").scard(p + "s").exec(), [[null, { f: "1" }], [null, 2]]);
  await rejects(client.get(p + "h"), /WRONGTYPE/);
  await subscriber.subscribe(p + "news");
  const message = once(subscriber, "message");
  await client.publish(p + "news", "hello");
  same(await message, [p + "news", "hello"]);
}

async function ioredisNodeKilled() {
  const cluster = new Redis.Cluster(nodes, { scripts: { add } }).on("error", () => {});
  same([await cluster.add("killed:js", 1), await cluster.add("killed:js", 1)], [1, 2]);
  console.log(`kill ${cluster.nodes("master")[0].options.port}`);
  await once(process.stdin, "data");
  same(await cluster.add("killed:js", 1), 3);
}

async function nodeRedis() {
  for (const RESP of [2, 3]) {
    const [client, subscriber] = await Promise.all([0, 1].map((n) => createClient({ url: urls[n], RESP }).connect()));
    const p = `node${RESP}:`;
    same(await client.multi().set(p + "a", 1).incr(p + "a").hSet(p + "h", { f: 1 }).exec(), ["OK", 2, 1]);
    same({ ...(await client.hGetAll(p + "h")) }, { f: "1" });
    same(await client.eval(add.lua, { keys: [p + "a"], arguments: ["3"] }), 5);
    const keys = [];
    for await (const page of client.scanIterator({ MATCH: p + "*" })) keys.push(...page);
    same([...new Set(keys)].sort(), [p + "a", p + "h"]);
    let receive;
    const message = new Promise((resolve) => (receive = resolve));
    await subscriber.pSubscribe(p + "*", receive);
    await client.publish(p + "news", "hello");
    same(await message, "hello");
  }
}

// Start one web server for each node, with the middleware for its client. Return their addresses.
function serve(middleware, handler) {
  const start = async (url) => {
    const app = express().use(middleware(await createClient({ url }).connect()));
    const server = app.get("/", handler).listen(0, "127.0.0.1");
    await once(server, "listening");
    return `http://127.0.0.1:${server.address().port}/`;
  };
  return Promise.all(urls.map(start));
}

async function connectRedis() {
  const options = { secret: "test", resave: false, saveUninitialized: false };
  const sites = await serve(
    (client) => session({ store: new SessionStore({ client }), ...options }),
    (request, response) => response.json((request.session.visits = (request.session.visits ?? 0) + 1)),
  );
  const first = await fetch(sites[0]);
  const headers = { cookie: first.headers.get("set-cookie").split(";")[0] };
  same(await first.json(), 1);
  same(await (await fetch(sites[1], { headers })).json(), 2);
  same(await (await fetch(sites[2], { headers })).json(), 3);
  const store = new SessionStore({ client: await createClient({ url: urls[0] }).connect() });
  same([await store.length(), await store.clear().then(() => store.length())], [1, 0]);
}

async function rateLimitRedis() {
  const store = (client) => new LimitStore({ sendCommand: (...words) => client.sendCommand(words) });
  const sites = await serve(
    (client) => rateLimit({ windowMs: 3_600_000, limit: 25, store: store(client) }),
    (request, response) => response.end(),
  );
  const responses = await Promise.all(Array.from({ length: 60 }, (_, n) => fetch(sites[n % 3])));
  same([200, 429].map((status) => responses.filter((response) => response.status === status).length), [25, 35]);
}

const [library, program] = {
  ioredis: ["ioredis", () => useIoredis(new Redis(urls[0]), new Redis(urls[1]), "io:")],
  "ioredis Cluster": ["ioredis", () => useIoredis(new Redis.Cluster(nodes), new Redis.Cluster(nodes), "{io}:")],
  "ioredis Cluster, node killed": ["ioredis", ioredisNodeKilled],
  "node-redis": ["redis", nodeRedis],
  "connect-redis": ["connect-redis", connectRedis],
  "rate-limit-redis": ["rate-limit-redis", rateLimitRedis],
}[name];
await program();
console.log(JSON.parse(readFileSync(new URL(`node_modules/${library}/package.json`, import.meta.url))).version);
process.exit(0);
