// The view of one keyspace: its keys by prefix, its conflicts, and the values that were lost in conflicts.

import { Poll, keyspacePath, request } from "./api.js";
import { bytesOf, covers, shown, withPrefix } from "./bytes.js";
import { byId, h, render } from "./dom.js";
import { openKey, openLostValue, openNewKey } from "./editor.js";
import { NONE, count, duration, size, time } from "./format.js";
import { keysText, linkTo, replicasLink, sizeText } from "./keyspaces.js";
import { button, empty, notice, pager, sentence, state, table } from "./widgets.js";

const PAGE_KEYS = 25;
const PREVIEW_CHARACTERS = 120;
const REQUESTS_MAX = 10;
const prefix = byId("prefix");
let name, tab, keyspace;
/** Where each page up to the present one begins: the index of a readable range, and the API's token within it. */
let pages;

export const keyList = new Poll(load, show);

export function openKeyspace(newName, newTab) {
  if (newName !== name) {
    prefix.value = "";
    render(byId("keyspace-head"), heading(newName));
    render(byId("tabs"));
  }
  [name, tab] = [newName, newTab];
  render(byId("keys"), empty("Loading…"));
  turnTo([{ range: 0 }]);
}

prefix.oninput = () => turnTo([{ range: 0 }]);

function turnTo(newPages) {
  pages = newPages;
  keyList.start();
}

async function load() {
  const described = await request(`page/keyspaces/${encodeURIComponent(name)}`);
  const content = (tab === "lost" ? loadLost : loadKeys)(described);
  return { described, ...(await content.catch((problem) => ({ problem }))) };
}

/** Read one page. It may span several of the ranges that the user may read. */
async function loadKeys(described) {
  const ranges = withPrefix(described.readable, prefix.value);
  const [records, filter] = [[], tab === "conflicts" ? "&siblings_only=true" : ""];
  let { range, token } = pages.at(-1);
  for (let sent = 0; range < ranges.length && sent < REQUESTS_MAX && records.length < PAGE_KEYS; sent++) {
    const [start, end] = ranges[range].map((digits) => digits.replace(/../g, "%$&"));
    const query = `start=${start}&end=${end}&limit=${PAGE_KEYS - records.length}${filter}${token ? `&page=${encodeURIComponent(token)}` : ""}`;
    const page = await request(`${keyspacePath(described.name)}/keys?${query}`);
    records.push(...page.records);
    token = page.next;
    if (!token) range++;
    else if (page.records.length) break;
  }
  return { records, next: range < ranges.length && { range, token } };
}

const loadLost = (described) =>
  request(`${keyspacePath(described.name)}/conflicts?limit=${PAGE_KEYS}&prefix=${encodeURIComponent(prefix.value)}`);

function show(result, failure) {
  const problem = failure ?? result.problem;
  if (result) {
    keyspace = result.described;
    render(byId("keyspace-head"), heading(name, keyspace));
    render(byId("tabs"), tabs());
  }
  if (!problem) render(byId("keys"), tab === "lost" ? lostValues(result) : keys(result));
  else if (problem.status) render(byId("keys"), h("div.card-body", notice("bad", sentence(problem.message))));
}

function heading(title, described) {
  const counted = described?.count;
  const facts = described && [
    `${described.mode} mode`,
    count(described.replicas, "replica"),
    counted && `${keysText(counted)} ${counted.keys === 1 ? "key" : "keys"}`,
    counted && sizeText(counted),
    !described.writable.length && "read-only",
  ];
  const canAdd = described?.writable.length > 0 && !described.conflicts.startsWith("crdt");
  return h(
    "div.heading",
    h(
      "div",
      h("a.back", { href: "#/" }, "← Overview"),
      h("h1", { tabindex: -1 }, title),
      h("p.muted", facts?.filter(Boolean).join(" · ")),
    ),
    canAdd && button("Add a key", () => openNewKey(described, prefix.value, refresh), { class: "primary" }),
  );
}

const refresh = () => keyList.start();

function tabs() {
  const waiting = keyspace.count?.conflicts;
  const link = (id, ...title) => h("a", { href: linkTo(name, id), "aria-current": id === tab && "page" }, title);
  return [
    link("keys", "Keys"),
    keyspace.keeps_siblings && link("conflicts", "Conflicts", waiting > 0 && h("span.tag.warn", waiting)),
    keyspace.mode !== "leader" && keyspace.readable.length > 0 && link("lost", "Lost values"),
  ];
}

function keys({ records, next }) {
  const columns = [
    ["Key", "key"],
    ["Value", "value"],
    ["Size", "number wide"],
    ["Written", "number wide"],
    ["Expires in", "number wide"],
    ["Copies", "number"],
  ];
  return [
    records.length ? table("Keys", columns, records.map(keyRow)) : nothing(next),
    pager(
      `Page ${pages.length}`,
      pages.length > 1 && (() => turnTo(pages.slice(0, -1))),
      next && (() => turnTo([...pages, next])),
    ),
  ];
}

function keyRow(record) {
  const values = record.siblings?.length > 1 ? record.siblings.map((each) => each.value) : [record.value];
  const preview = typeof values[0] === "string" ? shown(values[0], PREVIEW_CHARACTERS) : h("span.tag", "binary");
  return [
    button(shown(record.key), () => openKey(keyspace, record.key, refresh), { class: "link" }),
    values.length > 1 ? state("warn", `${values.length} concurrent values`) : preview,
    size(values.reduce((sum, value) => sum + bytesOf(value).length, 0)),
    time(record.written),
    record.expires ? duration(new Date(record.expires) - Date.now()) : NONE,
    replicasLink(name, record.key),
  ];
}

function nothing(next) {
  if (!keyspace.readable.length) return empty("You may write keys here, but not read them");
  if (next) return empty("Nothing so far", "Next searches the following keys.");
  if (tab === "conflicts")
    return empty("No conflicts", "Keys appear here when concurrent writes have left several values.");
  if (prefix.value || pages.length > 1) return empty("No such keys");
  return empty("No keys yet", "Add one here, or run ", h("code", `kvstore put hello world -k ${name}`));
}

function lostValues({ values, more, silent }) {
  const version = (each) =>
    each?.value === undefined ? h("span.muted", each ? "a delete" : NONE) : shown(each.value, PREVIEW_CHARACTERS);
  const row = (lost) => [
    button(
      shown(lost.key),
      () => openLostValue(keyspace, lost, covers(keyspace.writable, bytesOf(lost.key)), refresh),
      { class: "link" },
    ),
    version(lost.loser),
    version(lost.winner),
    lost.reason,
    time(lost.noted),
  ];
  const columns = [
    ["Key", "key"],
    ["Lost value", "value"],
    ["Lost to", "value wide"],
    ["Reason", "wide"],
    ["Dropped", "number wide"],
  ];
  const notes = [
    more && "There are older ones: narrow the prefix.",
    silent.length > 0 && `No answer from ${silent.join(", ")}: values may be missing.`,
  ];
  return [
    values.length
      ? table("Lost values", columns, values.map(row))
      : empty("No lost values", "Values that lose against a concurrent write are kept here for a while."),
    notes.map((text) => text && h("p.card-body.hint", text)),
  ];
}
