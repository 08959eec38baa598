// A small kvstore client for Node.js: routing, retries and operation ids. See docs/guides/grpc.md.
import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import grpc from "@grpc/grpc-js";
import protoLoader from "@grpc/proto-loader";

const { ABORTED, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, UNAVAILABLE, UNKNOWN } = grpc.status;
const RETRIED = [UNAVAILABLE, RESOURCE_EXHAUSTED, DEADLINE_EXCEEDED];
const READ_METHODS = /^(Get|GetMany|GetRing|Outcome|Status)$/;
const ATTEMPT_MS = 3_000;
const CONNECT_MS = 1_000;

const statusError = (code, cause, text) => Object.assign(new Error(`${text}: ${cause.message}`, { cause }), { code });

export class Client {
  #services;
  #options;
  #addresses;
  #nodes = new Map(); // name of a node -> its address
  #leaders = new Map(); // keyspace -> address of the node that served its last call
  #modes = new Map(); // keyspace -> its mode, as of `connect`
  #stubs = new Map();
  #id = ((randomBytes(8).readBigUInt64BE() >> 1n) | 1n).toString();
  #sequence = 0;

  // `options`: proto (the folder with kvstore/v1), credentials (for TLS), token, timeoutMs.
  constructor(addresses, options) {
    this.#addresses = [...addresses];
    this.#options = { credentials: grpc.credentials.createInsecure(), timeoutMs: 20_000, ...options };
    const files = ["kv", "admin", "coordination", "documents", "queues"].map((name) => `kvstore/v1/${name}.proto`);
    // Without keepCase the loader expects ifAbsent, and drops if_absent silently: the put would have no condition.
    const schema = protoLoader.loadSync(files, {
      includeDirs: [options.proto],
      keepCase: true,
      longs: String, // 64-bit numbers do not fit into a Number
      defaults: true,
    });
    this.#services = grpc.loadPackageDefinition(schema).kvstore.v1;
  }

  // Learns the other nodes from any of the given ones.
  async connect() {
    const ring = await this.call("Admin", "GetRing", { compact: true });
    this.#nodes = new Map(ring.nodes.map((node) => [node.id, node.client_address]));
    this.#modes = new Map(ring.keyspaces.map((keyspace) => [keyspace.name, keyspace.mode]));
    this.#addresses = [...new Set([...this.#nodes.values(), ...this.#addresses])];
    return this;
  }

  async get(keyspace, key) {
    return (await this.call("Kv", "Get", { keyspace, key: Buffer.from(key) })).record;
  }

  put(keyspace, key, value, more = {}) {
    return this.write("Put", { keyspace, key: Buffer.from(key), value: Buffer.from(value), ...more });
  }

  // Every attempt has the same operation id, by which the nodes recognize a repetition.
  write(method, request) {
    return this.call("Kv", method, { ...request, operation: { client: this.#id, sequence: ++this.#sequence } });
  }

  // Makes a call at one node after the other. It fails with UNKNOWN if it may have happened and must not be repeated.
  call(service, method, request) {
    const attempt = this.#isRepeatable(service, method, request) ? this.#attempt : this.#attemptOnce;
    const keyspace = request.keyspace ?? "";
    return this.#retry(keyspace, RETRIED, (address) => attempt.call(this, address, service, method, request));
  }

  // Runs `work({ get, put })` in a transaction, and again after a conflict. All its calls go to one node.
  transaction(keyspace, work) {
    return this.#retry(keyspace, [...RETRIED, ABORTED], async (address) => {
      const { transaction } = await this.#attempt(address, "Transactions", "Begin", {});
      const call = (method, request) => this.#attempt(address, "Transactions", method, { transaction, ...request });
      const puts = [];
      try {
        await work({
          get: (key) => call("Get", { keyspace, key: Buffer.from(key) }),
          put: (key, value) => puts.push({ keyspace, key: Buffer.from(key), value: Buffer.from(value) }),
        });
      } catch (error) {
        await call("Rollback", {}).catch(() => {}); // it also ends with its time limit
        throw error;
      }
      return call("Commit", { puts }).catch((error) => {
        if (error.code === ABORTED) throw error;
        throw new Error(`the commit failed, or its result is unknown: ${error.details}`, { cause: error });
      });
    });
  }

  close() {
    for (const stub of this.#stubs.values()) stub.close();
  }

  #isRepeatable(service, method, request) {
    if (service === "Locks" || READ_METHODS.test(method)) return true;
    if (service === "Queues") return method !== "Put";
    if (service === "Documents") return !["Put", "Delete"].includes(method);
    if (service !== "Kv" || !request.operation) return false;
    if (["Put", "Delete", "Expire", "Transact"].includes(method)) return true;
    if (method === "Update" && !["VALUE_TYPE_COUNTER", 1].includes(request.type)) return true;
    // Outside leader mode, two nodes would each count an addition.
    return ["Update", "Increment"].includes(method) && this.#modes.get(request.keyspace || "default") === "leader";
  }

  async #retry(keyspace, codes, attempt) {
    const deadline = Date.now() + this.#options.timeoutMs;
    let address = this.#leaders.get(keyspace) ?? this.#addresses[0];
    for (let boundMs = 20; ; boundMs = Math.min(2 * boundMs, 1_000)) {
      try {
        const reply = await attempt(address);
        this.#leaders.set(keyspace, this.#nodes.get(reply.receipt?.node) ?? address);
        return reply;
      } catch (error) {
        if (!codes.includes(error.code) || Date.now() >= deadline) throw error;
        address = this.#addresses[(this.#addresses.indexOf(address) + 1) % this.#addresses.length];
        await sleep(Math.random() * boundMs);
      }
    }
  }

  // Like #attempt, but its error has a status of RETRIED only if nothing happened.
  async #attemptOnce(address, service, method, request) {
    await new Promise((resolve, reject) => {
      const done = (error) => (error ? reject(statusError(UNAVAILABLE, error, "nothing was sent")) : resolve());
      this.#stub(address, service).waitForReady(Date.now() + CONNECT_MS, done);
    });
    try {
      return await this.#attempt(address, service, method, request);
    } catch (error) {
      // gRPC also reports a broken connection as UNAVAILABLE, but without the details of a node.
      const isRefusal = error.code !== DEADLINE_EXCEEDED && error.metadata?.get("grpc-status-details-bin").length > 0;
      if (isRefusal || !RETRIED.includes(error.code)) throw error;
      throw statusError(UNKNOWN, error, "the write may have happened");
    }
  }

  #stub(address, service) {
    const name = `${service} at ${address}`;
    if (!this.#stubs.has(name)) {
      const channel = { "grpc.max_receive_message_length": 64 << 20 };
      this.#stubs.set(name, new this.#services[service](address, this.#options.credentials, channel));
    }
    return this.#stubs.get(name);
  }

  #attempt(address, service, method, request) {
    const metadata = new grpc.Metadata();
    if (this.#options.token) metadata.set("authorization", `Bearer ${this.#options.token}`);
    return new Promise((resolve, reject) => {
      const done = (error, reply) => (error ? reject(error) : resolve(reply));
      this.#stub(address, service)[method](request, metadata, { deadline: Date.now() + ATTEMPT_MS }, done);
    });
  }
}
