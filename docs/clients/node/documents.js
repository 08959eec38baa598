// Usage: node documents.js PROTO_FOLDER HOST:PORT HTTP_URL    Uses the users and photos of docs/guides/documents.md.
import grpc from "@grpc/grpc-js";
import { Client } from "./client.js";

const [proto, address, url] = process.argv.slice(2);
const token = process.env.KVSTORE_TOKEN;
const newest = { where: { owner: "ann" }, order_by: ["-taken"], limit: 3 };
const secondAda = { account_name: "ada" };

// HTTP needs only fetch.
async function send(method, path, body, conditions = {}) {
  const headers = { ...conditions, ...(token && { Authorization: `Bearer ${token}` }) };
  const target = `${url}/v1/keyspaces/default/documents/${path}`;
  const response = await fetch(target, { method, headers, body: JSON.stringify(body) });
  if (response.ok) return response;
  const problem = await response.json();
  throw Object.assign(new Error(problem.detail), problem);
}

let after;
do {
  const page = await (await send("POST", "photos/page", { ...newest, after })).json();
  console.log(`http page: ${page.documents.map(({ key }) => key)}`);
  after = page.cursor;
} while (after);

await send("PUT", "people/keys/3", secondAda).catch((error) => {
  if (error.code !== "DuplicateValue") throw error;
  console.log(`http: taken by ${error.holder}`);
});

// A change that loses no concurrent one: write only if the document is as it was read, or else read it again.
async function learn(key, language) {
  const path = `people/keys/${encodeURIComponent(key)}`;
  for (let attempts = 1; ; attempts++) {
    const read = await send("GET", path);
    const user = await read.json();
    user.languages.push(language);
    try {
      return await send("PUT", path, user, { "If-Match": read.headers.get("ETag") });
    } catch (error) {
      if (error.code !== "PreconditionFailed" || attempts === 10) throw error;
    }
  }
}
await Promise.all(["fr", "it", "pt"].map((language) => learn("2", language)));

// The same over gRPC, where documents and the values of a query are JSON text.
const db = await new Client([address], { proto, token }).connect();
const call = (method, prefix, request) =>
  db.call("Documents", method, { collection: { prefix: Buffer.from(prefix) }, ...request });

do {
  const page = await call("Page", "photos/", { ...newest, where: JSON.stringify(newest.where), after });
  console.log(`grpc page: ${page.documents.map(({ key }) => key)}`);
  after = page.cursor;
} while (after);

await call("Put", "people/", { key: Buffer.from("3"), json: JSON.stringify(secondAda) }).catch((error) => {
  if (error.code !== grpc.status.ALREADY_EXISTS) throw error;
  console.log("grpc: taken");
});

const { documents } = await call("Find", "people/", { where: JSON.stringify({ languages: "pt" }) });
console.log(`languages: ${JSON.parse(documents[0].json).languages.toSorted()}`);
db.close();
