// Reads and writes one key. A write never replaces a value that the user has not seen.

import { Problem, keyspacePath, request } from "./api.js";

/** The key has changed since it was read. `current` is its record now. */
export class Changed extends Error {
  constructor(current) {
    super();
    this.current = current;
  }
}

// Keys travel in the body, because a browser would remove the keys "." and ".." from a path.

/** Return the record of a key, with the `type` of its value and its vector `clock` as text. */
export async function read(keyspace, key) {
  const path = `page/keyspaces/${encodeURIComponent(keyspace.name)}/open`;
  const { record, type, clock } = await request(path, { body: { key } });
  return { ...record, type, clock };
}

/** Apply `change` ({op, value, ttl}) to the key of the record `seen`, unless that has changed. Throws Changed or Problem. */
export async function write(keyspace, seen, change) {
  let condition = seen.exists ? { if_version: seen.version } : { if_absent: true };
  if (keyspace.mode !== "leader") {
    // These modes have no conditions. A write after this read becomes a sibling, or a lost value that can be restored.
    const current = await read(keyspace, seen.key);
    if (current.exists !== seen.exists || (current.exists && current.version !== seen.version))
      throw new Changed(current);
    condition = { context: current.version };
  }
  const writes = [{ key: seen.key, ...change, ...condition }];
  const { results } = await request(`${keyspacePath(keyspace.name)}/batch`, { body: { writes } });
  const { problem } = results[0];
  if (problem?.status === 412) throw new Changed(await read(keyspace, seen.key));
  if (problem) throw new Problem(problem);
}

/** Return the ttl with which a new value expires when this one does. */
export const remainingTtl = ({ expires }) => expires && `${Math.max(1, new Date(expires) - Date.now())}ms`;

export const siblingsOf = (record) => (record.siblings?.length ? record.siblings : record.exists ? [record] : []);
