// Usage: node example.js PROTO_FOLDER HOST:PORT...    Needs a leaderless keyspace "carts".
import { randomUUID } from "node:crypto";
import grpc from "@grpc/grpc-js";
import { Client } from "./client.js";

const [proto, ...addresses] = process.argv.slice(2);
const db = await new Client(addresses, { proto, token: process.env.KVSTORE_TOKEN }).connect();

// A conditional write.
const { version } = await db.put("default", "user:1", "Ada");
await db.put("default", "user:1", "Ada L.", { if_version: version });
await db.put("default", "user:1", "Eve", { if_absent: true }).catch((error) => {
  if (error.code !== grpc.status.FAILED_PRECONDITION) throw error;
});
console.log(`user: ${(await db.get("default", "user:1")).value}`);

// Writes without a context become siblings. A write with the version of a read replaces what was read.
await db.put("carts", "42", "milk");
await db.put("carts", "42", "eggs");
const cart = await db.get("carts", "42");
const items = cart.siblings.map((sibling) => `${sibling.value}`).sort();
await db.put("carts", "42", items.join("+"), { context: cart.version });
console.log(`cart: ${(await db.get("carts", "42")).value}`);

// A lock.
const lock = { name: Buffer.from("report"), owner: Buffer.from(randomUUID()), ttl_ms: 30_000 };
const { fence } = await db.call("Locks", "Acquire", { ...lock, wait_ms: 2_000 });
const { was_held } = await db.call("Locks", "Release", lock);
console.log(`lock: ${BigInt(fence) > 0n && was_held}`);

// Concurrent transactions lose no update.
const deposit = async (tx) => tx.put("balance", `${Number(`${(await tx.get("balance")).value}`) + 10}`);
await Promise.all([1, 2, 3].map(() => db.transaction("default", deposit)));
console.log(`balance: ${(await db.get("default", "balance")).value}`);

// Each addition counts once, even if a node fails meanwhile.
const visit = { key: Buffer.from("visits"), type: "VALUE_TYPE_COUNTER", verb: "VERB_ADD", arguments: [{ whole: 1 }] };
for (let count = 0; count < 500; count++) await db.write("Update", visit);
console.log(`visits: ${(await db.get("default", "visits")).value}`);
db.close();
