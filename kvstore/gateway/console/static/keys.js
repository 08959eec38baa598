// The view of one keyspace: its keys by prefix, its conflicts, and the values that were lost in conflicts.

import { Poll, pagePath, request, timeLeft } from "./api.js";
import { shown, withPrefix } from "./bytes.js";
import { byId, h, render } from "./dom.js";
import { openKey, openLostValue, openNewKey } from "./editor.js";
import { NONE, count, duration, size, time } from "./format.js";
import { keysText, linkTo, replicasLink, sizeText } from "./keyspaces.js";
import { button, empty, failure, pager, state, table } from "./widgets.js";

const PAGE_KEYS = 25;
const PREVIEW_CHARACTERS = 120;
const REQUESTS_MAX = 10;
const FIRST_PAGE = { range: 0, offset: 0 };
const prefix = byId("prefix");
let name, tab, keyspace;
/** Where each page up to the present one begins: the index of a readable range, and the API's token within it.
 * For lost values it is an offset. */
let pages;

export const keyList = new Poll(load, show);

export function openKeyspace(newName, newTab) {
  if (newName !== name) {
    prefix.value = "";
    render(byId("keyspace-head"), heading(newName));
    render(byId("tabs"));
  }
  const isReturn = newName === name && newTab === tab; // as from the replicas of a key
  [name, tab] = [newName, newTab];
  render(byId("keys"), empty("Loading…"));
  turnTo(isReturn ? pages : [FIRST_PAGE]);
}

prefix.oninput = () => turnTo([FIRST_PAGE]);

function turnTo(newPages) {
  pages = newPages;
  keyList.start();
}

async function load() {
  const described = await request(pagePath(name));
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
    const page = await request(`${pagePath(described.name)}/keys?${query}`);
    records.push(...page.records);
    token = page.next;
    if (!token) range++;
    else if (page.records.length) break;
  }
  return { records, next: range < ranges.length && { range, token } };
}

const loadLost = (described) =>
  request(`${pagePath(described.name)}/lost?offset=${pages.at(-1).offset}&prefix=${encodeURIComponent(prefix.value)}`);

function show(result, refusal) {
  const problem = refusal ?? result.problem;
  keyspace = result?.described;
  render(byId("keyspace-head"), heading(name, keyspace));
  render(byId("tabs"), keyspace && tabs(result));
  render(byId("keys"), problem ? failure(problem) : tab === "lost" ? lostValues(result) : keys(result));
}

/** Return the pager of the page that is shown. Its buttons lead to the same pages however often they are pressed. */
function pagerTo(next) {
  const shownPages = pages;
  return pager(
    `Page ${shownPages.length}`,
    shownPages.length > 1 && (() => turnTo(shownPages.slice(0, -1))),
    next && (() => turnTo([...shownPages, next])),
  );
}

function heading(title, described) {
  const counted = described?.count;
  const facts = described && [
    `${described.mode} mode`,
    count(described.replicas, "replica"),
    counted && `${keysText(counted)} ${counted.keys === 1 ? "key" : "keys"}`,
    described.size.bytes !== null && sizeText(described.size),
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

const isNarrowed = () => Boolean(prefix.value) || pages.length > 1;

function tabs({ records, next }) {
  // The count is from the background, so it may be older than a list of all conflicts.
  const listsAll = tab === "conflicts" && records && !next && !isNarrowed();
  const waiting = listsAll ? records.length : keyspace.count?.conflicts;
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
  const note = "Each key is read from one replica, which may be stale. Replicas shows all copies of a key.";
  return [
    records.length ? table("Keys", columns, records.map(keyRow)) : nothing(next),
    pagerTo(next),
    keyspace.mode === "leaderless" && h("p.card-body.hint", note),
  ];
}

function keyRow(record) {
  const preview =
    typeof record.preview === "string" ? shown(record.preview, PREVIEW_CHARACTERS) : h("span.tag", "binary");
  return [
    button(shown(record.key), () => openKey(keyspace, record.key, refresh), { class: "link" }),
    record.values > 1 ? state("warn", `${record.values} concurrent values`) : preview,
    size(record.size),
    time(record.written),
    record.expires ? duration(timeLeft(record.expires)) : NONE,
    replicasLink(name, record.key),
  ];
}

function nothing(next) {
  if (!keyspace.readable.length) return empty("You may write keys here, but not read them");
  if (next) return empty("Nothing so far", "Next searches the following keys.");
  if (isNarrowed()) return empty("No such keys");
  if (tab === "conflicts")
    return empty("No conflicts", "Keys appear here when concurrent writes have left several values.");
  return empty("No keys yet", "Add one here, or run ", h("code", `kvstore put hello world -k ${name}`));
}

function lostValues({ values, next, has_older: hasOlder, silent }) {
  const version = (each) =>
    each?.value === undefined ? h("span.muted", each ? "a delete" : NONE) : shown(each.value, PREVIEW_CHARACTERS);
  const row = ([lost, isBack]) => [
    button(shown(lost.key), () => openLostValue(keyspace, lost, refresh), { class: "link" }),
    [version(lost.loser), isBack && h("span.tag", "restored")],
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
    hasOlder && !next && "There are older ones: narrow the prefix.",
    silent.length > 0 && `No answer from ${silent.join(", ")}: values may be missing.`,
  ];
  return [
    values.length
      ? table("Lost values", columns, values.map(row))
      : empty("No lost values", "Values that lose against a concurrent write are kept here for a while."),
    notes.map((text) => text && h("p.card-body.hint", text)),
    pagerTo(next && { offset: next }),
  ];
}
