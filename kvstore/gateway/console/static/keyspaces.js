// The list of keyspaces, and the conflicts that wait in them.

import { Poll, request } from "./api.js";
import { bytesOf, hex } from "./bytes.js";
import { byId, h, render } from "./dom.js";
import { NONE, count, duration, number, rounded, size } from "./format.js";
import { empty, failure, notice, pager, state, table } from "./widgets.js";

const COLUMNS = [
  ["Name"],
  ["Mode", "wide"],
  ["Keys", "number"],
  ["Size", "number"],
  ["Replicas", "number wide"],
  ["Partitions", "number wide"],
  ["State", "wide"],
];
const SIGNS = { exact: "", about: "≈ ", "at least": "≥ " };
const SHOWN_AGE_MS = 10000;
const SIZE_MEANING = "One copy of all current keys and values, without old versions and logs";
const search = byId("keyspace-search");
let offset = 0;

export const keyspaceList = new Poll(
  () => request(`page/keyspaces?${new URLSearchParams({ search: search.value.trim(), offset })}`),
  show,
);

search.oninput = () => turnTo(0);

function turnTo(first) {
  offset = first;
  keyspaceList.start();
}

export const linkTo = (name, tab = "keys") => `#/${tab}/${encodeURIComponent(name)}`;
export const replicasLink = (name, key) =>
  h("a", { href: `${linkTo(name, "replicas")}/${hex(bytesOf(key))}` }, "Replicas");
export const keysText = ({ keys, precision }) =>
  SIGNS[precision] + (precision === "about" ? rounded(keys) : number(keys));

/** Return the size of a keyspace, with its age if it is old, or why there is none. */
export function sizeText({ bytes, age_ms: age, is_being_measured: isBeingMeasured }) {
  if (bytes === null) return isBeingMeasured ? "measuring" : "unknown";
  return size(bytes) + (age > SHOWN_AGE_MS ? ` (${duration(age)} ago)` : "");
}

function show(list, problem) {
  if (problem) return render(byId("keyspaces"), failure(problem));
  const { keyspaces, total, page_size: step } = list;
  if (offset && !keyspaces.length) return turnTo(0);
  const [previous, end] = [Math.max(0, offset - step), offset + keyspaces.length];
  const nothing = search.value
    ? empty("No keyspace has such a name")
    : empty("No keyspaces", "An administrator can create one, or grant you rights.");
  render(
    byId("keyspaces"),
    h("div.conflicts", list.conflicts.map(conflictNotice)),
    total ? table("Keyspaces", COLUMNS, keyspaces.map(row)) : nothing,
    pager(
      `${number(offset + 1)}–${number(end)} of ${number(total)}`,
      offset > 0 && (() => turnTo(previous)),
      end < total && (() => turnTo(end)),
    ),
  );
}

function conflictNotice({ name, writable, count: { conflicts, precision } }) {
  const verb = writable.length ? "Decide" : "Show";
  const keys = `${precision === "exact" ? "" : "At least "}${count(conflicts, "key")} in ${name}`;
  const text = `${keys} ${conflicts === 1 ? "waits" : "wait"} for a decision between concurrent values`;
  return notice(
    "warn",
    state("warn", text),
    h("a", { href: linkTo(name, "conflicts"), "aria-label": `${verb} the conflicts of ${name}` }, verb),
  );
}

function row(keyspace) {
  const { name, count: counted, quota_bytes: quota } = keyspace;
  const missing = h("span.muted", keyspace.is_available && keyspace.readable.length ? "counting" : NONE);
  return [
    h("a.name", { href: linkTo(name) }, name),
    [
      keyspace.mode,
      keyspace.conflicts && h("span.tag", keyspace.conflicts),
      keyspace.hash_tags && h("span.tag", "hash tags"),
    ],
    counted ? keysText(counted) : missing,
    [
      h(keyspace.size.bytes === null ? "span.muted" : "span", { title: SIZE_MEANING }, sizeText(keyspace.size)),
      quota > 0 && h("span.muted.wide", ` of ${size(quota)}`),
    ],
    number(keyspace.replicas),
    number(keyspace.partitions),
    keyspace.is_available ? state("good", "available") : state("bad", "not available"),
  ];
}
