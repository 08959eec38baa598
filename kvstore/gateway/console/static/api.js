// Requests to the node that served the page, the credentials for them, and polling.

const TIMEOUT_MS = 15_000;
const POLL_MS = 2_000;
const POLL_BYTES_PER_MS = 100;
const CLOCK_TOLERANCE_MS = 2_000;
const TOKEN = "kvstore-token";

/** A failed request, with the fields of its problem+json. `status` is 0 if the node did not answer. */
export class Problem extends Error {
  constructor(fields) {
    super(fields.detail ?? fields.title);
    Object.assign(this, fields);
  }
}

// A password stays in memory, because browsers write their storage to disk. A token stays until the tab is closed.
let authorization = sessionStorage.getItem(TOKEN);

export const hasCredentials = () => authorization !== null;

export function setCredentials(header, { keep = false } = {}) {
  authorization = header;
  if (keep) sessionStorage.setItem(TOKEN, header);
  else sessionStorage.removeItem(TOKEN);
}

/** Receives "unauthenticated" events, whose `detail` is the problem. */
export const refusals = new EventTarget();
/** How far the node's clock is ahead of the browser's. */
let clockOffsetMs = 0;

/** Return the milliseconds until an instant of the node's clock. */
export const timeLeft = (instant) => new Date(instant) - Date.now() - clockOffsetMs;

/** Return the JSON of a route; a `body` makes it a POST. Throws Problem. */
export async function request(path, { body, timeout = TIMEOUT_MS } = {}) {
  const used = authorization;
  const headers = { "X-Requested-With": "page", ...(used && { Authorization: used }) };
  const post = body && {
    method: "POST",
    body: JSON.stringify(body),
    headers: { ...headers, "Content-Type": "application/json" },
  };
  let response, text;
  try {
    response = await fetch(path, { headers, signal: AbortSignal.timeout(timeout), ...post });
    text = await response.text();
  } catch {
    throw new Problem({ status: 0, detail: "the node does not answer", maybe_applied: true });
  }
  // The header has whole seconds, so a small difference is none.
  const offsetMs = new Date(response.headers.get("Date") ?? Date.now()) - Date.now();
  clockOffsetMs = Math.abs(offsetMs) > CLOCK_TOLERANCE_MS ? offsetMs : 0;
  if (!response.headers.get("Content-Type")?.includes("json")) {
    throw new Problem({
      status: response.status,
      detail: `the answer was HTTP ${response.status}`,
      maybe_applied: true,
    });
  }
  if (response.ok) return JSON.parse(text);
  const problem = new Problem(JSON.parse(text));
  if (response.status === 401 && used === authorization) {
    refusals.dispatchEvent(new CustomEvent("unauthenticated", { detail: problem }));
  }
  throw problem;
}

export const pagePath = (name) => `page/keyspaces/${encodeURIComponent(name)}`;

/** Loads and shows a result again and again while the tab is visible. Large results are loaded less often. */
export class Poll {
  #run = 0;
  #timer;

  /** `show` gets the result, or null and the Problem. */
  constructor(load, show, intervalMs = POLL_MS) {
    Object.assign(this, { load, show, intervalMs });
  }

  /** Load at once. The result of an earlier load that is still running is dropped. */
  async start() {
    this.stop();
    const run = this.#run;
    const outcome = await this.load().then(
      (result) => [result],
      (problem) => [null, problem],
    );
    if (run !== this.#run) return;
    this.#schedule(Math.max(this.intervalMs, JSON.stringify(outcome[0]).length / POLL_BYTES_PER_MS));
    this.show(...outcome);
  }

  stop() {
    this.#run++;
    clearTimeout(this.#timer);
  }

  #schedule(ms) {
    this.#timer = setTimeout(() => (document.hidden ? this.#schedule(250) : this.start()), ms);
  }
}
