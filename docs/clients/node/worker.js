// Works off the queue "mails" until it is empty, also while a node fails. See docs/guides/queues.md.
// Usage: node worker.js http HOST:HTTP_PORT...    or    node worker.js grpc PROTO_FOLDER HOST:PORT...
import { setTimeout as sleep } from "node:timers/promises";
import grpc from "@grpc/grpc-js";
import { Client } from "./client.js";

const WAIT_S = 2;
const VISIBILITY_S = 10;
const OUTAGE_MS = 60_000;
const login = process.env.KVSTORE_TOKEN;

// With stock `fetch`. All these calls may be repeated at any node; only adding a job may not.
function overHttp(queue, addresses) {
  const headers = login ? { authorization: `Bearer ${login}` } : {};

  async function callOnce(address, route, body) {
    const url = `http://${address}/v1/keyspaces/default/queues/${encodeURIComponent(queue)}/${route}`;
    const signal = AbortSignal.timeout((WAIT_S + 6) * 1_000);
    const response = await fetch(url, { method: body ? "POST" : "GET", body: JSON.stringify(body), headers, signal });
    const answer = await response.json();
    if (!response.ok) throw Object.assign(new Error(answer.detail), answer, { isAnswer: true });
    return answer;
  }

  let turn = 0;
  async function call(route, body) {
    for (const deadline = Date.now() + OUTAGE_MS; ; turn++) {
      try {
        return await callOnce(addresses[turn % addresses.length], route, body);
      } catch (error) {
        const isFinal = error.isAnswer && !error.retryable && !error.maybe_applied;
        if (isFinal || Date.now() >= deadline) throw error;
        await sleep(Math.random() * 200);
      }
    }
  }

  return {
    take: async () => (await call("take", { wait: WAIT_S, visibility: VISIBILITY_S })).job,
    extend: (token) => call("extend", { token }),
    finish: (token) => call("finish", { token }),
    retry: (token, error) => call("retry", { token, error }),
    counts: () => call("counts"),
    isExpired: (error) => error.code === "LockLost",
    close() {},
  };
}

// With @grpc/grpc-js. The client of client.js repeats a call at the next node.
async function overGrpc(queue, [proto, ...addresses]) {
  const db = await new Client(addresses, { proto, token: login, timeoutMs: OUTAGE_MS }).connect();
  const call = (method, request) => db.call("Queues", method, { queue, ...request });
  return {
    take: async () => (await call("Take", { wait_ms: WAIT_S * 1_000, visibility_ms: VISIBILITY_S * 1_000 })).job,
    extend: (token) => call("Extend", { token }),
    finish: (token) => call("Finish", { token }),
    retry: (token, error) => call("Retry", { token, error }),
    counts: () => call("Counts", {}),
    isExpired: (error) => error.code === grpc.status.FAILED_PRECONDITION,
    close: () => db.close(),
  };
}

// The work itself. A job may come twice, so pass its id to a service that must not act twice.
async function send(mail) {
  if (!mail.to) throw new Error("the mail has no address");
  await sleep(20);
  console.log(`sent to ${mail.to}`);
}

async function work(queue, job) {
  const extend = () => queue.extend(job.token).catch((error) => console.error(`job ${job.id}: ${error.message}`));
  const renewal = setInterval(extend, (VISIBILITY_S * 1_000) / 3);
  let failure;
  try {
    await send(JSON.parse(job.value));
  } catch (error) {
    failure = String(error);
  }
  clearInterval(renewal);

  try {
    await (failure ? queue.retry(job.token, failure) : queue.finish(job.token));
  } catch (error) {
    if (!queue.isExpired(error)) throw error;
    console.error(`job ${job.id} may be delivered again: ${error.message}`);
  }
}

const [protocol, ...rest] = process.argv.slice(2);
const mails = await { http: overHttp, grpc: overGrpc }[protocol]("mails", rest);
while (true) {
  const job = await mails.take();
  if (job) {
    await work(mails, job);
    continue;
  }
  // A job whose answer was lost with its node counts as running, until its visibility timeout ends.
  const { ready, delayed, running } = await mails.counts();
  if ([ready, delayed, running].every((count) => Number(count) === 0)) break;
}
mails.close();
