// Shows values that are not being edited: their facts, their beginning, and how one differs from another.

import { timeLeft } from "./api.js";
import { bytesOf, hexDump, isEditable } from "./bytes.js";
import { h } from "./dom.js";
import { duration, size, time } from "./format.js";
import { button } from "./widgets.js";

const PREVIEW_CHARACTERS = 4000;
const CONTEXT_CHARACTERS = 80;

/** Return the beginning of a value: as text if possible, else in hexadecimal digits. */
export function preview(data) {
  const text = typeof data === "string" ? data.slice(0, PREVIEW_CHARACTERS) : null;
  if (!isEditable(text?.replaceAll("\r", ""))) return h("pre.hex", { tabindex: 0 }, hexDump(bytesOf(data)));
  return h("pre", { tabindex: 0 }, text, data.length > text.length && "\n…");
}

function downloadButton(data) {
  return button(
    "Download",
    () => {
      const href = URL.createObjectURL(new Blob([bytesOf(data)], { type: "application/octet-stream" }));
      h("a", { href, download: "value.bin" }).click();
      setTimeout(() => URL.revokeObjectURL(href), 60_000);
    },
    { class: "quiet" },
  );
}

const expiryOf = ({ expires }) => (expires ? `expires in ${duration(timeLeft(expires))}` : "does not expire");

/** Return the facts of a value, and a button that downloads it. */
export function factsOf(each) {
  const { value, written, expires, clock, dot } = each;
  const origin = dot ? `dot ${dot}` : clock && `clock ${clock}`;
  const facts = [size(bytesOf(value).length), written && `written ${time(written)}`, expires && expiryOf(each)];
  const parts = [origin, ...facts.map((fact) => fact && h("span.whole", fact))].filter(Boolean);
  const joined = parts.map((part, index) => [index > 0 && " · ", part]);
  return [h("span.hint.facts", joined), downloadButton(value)];
}

/** Return one of several values, with the buttons that apply to it. */
export function version(title, each, ...buttons) {
  if (each.value === undefined) return h("div.version", h("strong", title), h("p.muted", "A delete"));
  return h("div.version", h("div.row", h("strong", title), factsOf(each), buttons), preview(each.value));
}

export const isSameValue = (one, other) => JSON.stringify(one.value) === JSON.stringify(other.value);

/** Return all that differs between the value that was opened and the present one, the expiry included. */
export function difference(before, now) {
  const isSame = isSameValue(before, now);
  const areTexts = isEditable(before.value) && isEditable(now.value);
  return [
    isSame && h("p", "The value is the same."),
    !isSame && (areTexts ? changedText(before.value, now.value) : version("Now", now)),
    before.expires === now.expires
      ? h("p", "The expiry is the same.")
      : h("p", `The key now ${expiryOf(now)}.`),
  ];
}

/** Return the part between the first and the last difference, as it was and as it is. */
function changedText(before, now) {
  const [old, fresh] = [Array.from(before), Array.from(now)]; // a cut must not divide a character
  const shorter = Math.min(old.length, fresh.length);
  let head = 0;
  while (head < shorter && old[head] === fresh[head]) head++;
  let tail = 0;
  while (tail < shorter - head && old.at(-1 - tail) === fresh.at(-1 - tail)) tail++;

  const part = (title, characters) => {
    const end = characters.length - tail;
    const text = (from, to) => characters.slice(Math.max(0, from), to).join("");
    const content = [
      head > CONTEXT_CHARACTERS && "…",
      text(head - CONTEXT_CHARACTERS, head),
      h("mark", text(head, end)),
      text(end, end + CONTEXT_CHARACTERS),
      tail > CONTEXT_CHARACTERS && "…",
    ];
    return h("div", h("strong", title), h("pre", { tabindex: 0, role: "group", "aria-label": title }, content));
  };
  return h("div.fields", part("When you opened it", old), part("Now", fresh));
}
