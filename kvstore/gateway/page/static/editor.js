// The dialog of one key: view, add, edit and delete it, decide between its concurrent values, or restore a lost one.

import { keyspacePath, request } from "./api.js";
import { bytesOf, covers, dataOf, encode, hexDump, isEditable, shown } from "./bytes.js";
import { byId, h, render } from "./dom.js";
import { duration, size, time } from "./format.js";
import { Changed, read, remainingTtl, siblingsOf, write } from "./records.js";
import { button, notice, sentence, toast } from "./widgets.js";

const PREVIEW_CHARACTERS = 4000;
const TYPES = { string: "Value", hash: "Hash, as JSON", set: "Set, as JSON", crdt: "CRDT, as JSON" };
const dialog = byId("editor");

export function closeEditor() {
  dialog.close();
  dialog.replaceChildren();
}

export async function openKey(keyspace, key, onChange) {
  try {
    new Editor(keyspace, onChange).showRecord(await read(keyspace, key));
  } catch (problem) {
    toast(sentence(problem.message));
  }
}

export const openNewKey = (keyspace, prefix, onChange) => new Editor(keyspace, onChange).showNew(prefix);
export const openLostValue = (keyspace, lost, mayWrite, onChange) =>
  new Editor(keyspace, onChange).showLost(lost, mayWrite);

/** Return the beginning of a value that is not edited: as text if possible, else in hexadecimal digits. */
function preview(data) {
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

function factsOf({ value, written, expires, clock, dot }) {
  const left = expires && `expires in ${duration(new Date(expires) - Date.now())}`;
  const origin = dot ? `dot ${dot}` : clock && `clock ${clock}`;
  const facts = [origin, size(bytesOf(value).length), written && `written ${time(written)}`, left];
  return facts.filter(Boolean).join(" · ");
}

/** Return one of several values, with the buttons that apply to it. */
function version(title, each, ...buttons) {
  if (each.value === undefined) return h("div.version", h("strong", title), h("p.muted", "A delete"));
  return h(
    "div.version",
    h("div.row", h("strong", title), h("span.hint.grow", factsOf(each)), downloadButton(each.value), buttons),
    preview(each.value),
  );
}

/** The fields for a value and its expiry. A value that a text field would change can only be replaced by a file. */
class ValueFields {
  #file = null;

  constructor(keyspace, seen) {
    this.seen = seen;
    this.text = isEditable(seen.value ?? "")
      ? h("textarea", { rows: 9, spellcheck: "false", autocapitalize: "none" })
      : null;
    if (this.text) this.text.value = seen.value ?? "";
    this.place = h("div", this.text ? h("label", "Value", this.text) : this.#uneditable(seen.value));
    const usual = keyspace.ttl_ms ? `${duration(keyspace.ttl_ms)}, the default` : "never";
    this.ttl = h("input", { placeholder: seen.expires ? "unchanged" : usual, autocomplete: "off" });
    this.limit = keyspace.value_bytes_max;
  }

  #uneditable(data) {
    return [
      h("p.hint", "This value is binary, long, or has control characters. To change it, replace it by a file."),
      preview(data),
    ];
  }

  elements() {
    const file = h("input", { type: "file", onchange: () => this.#choose(file.files[0]) });
    return [
      this.place,
      h(
        "div.fields",
        h("label", "Expires in (such as 30s or 2h)", this.ttl),
        h("label", "Or take the value from a file", file),
      ),
    ];
  }

  #choose(file) {
    this.#file = file;
    this.place.hidden = Boolean(file);
  }

  async change() {
    if (this.#file?.size > this.limit)
      throw new Error(`the file has ${size(this.#file.size)}, and the keyspace allows ${size(this.limit)}`);
    const value = this.#file
      ? dataOf(new Uint8Array(await this.#file.arrayBuffer()))
      : this.text
        ? dataOf(encode(this.text.value))
        : this.seen.value;
    return { op: "put", value, ttl: this.ttl.value.trim() || remainingTtl(this.seen) };
  }
}

class Editor {
  #isBusy = false;

  constructor(keyspace, onChange) {
    Object.assign(this, { keyspace, onChange, message: h("div", { role: "alert" }) });
  }

  #open(title, content, buttons, onSubmit) {
    const submit = (event) => {
      event.preventDefault();
      onSubmit?.();
    };
    const onkeydown = (event) => {
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) submit(event);
    };
    render(this.message);
    const head = h("div.dialog-head", h("span.hint", this.keyspace.name), h("h2", { id: "editor-title" }, title));
    const foot = h("div.dialog-foot", this.message, h("div.row", buttons));
    dialog.replaceChildren(h("form", { onsubmit: submit, onkeydown }, head, h("div.dialog-body", content), foot));
    if (!dialog.open) dialog.showModal();
    (dialog.querySelector("input:not([type=file]), textarea, pre") ?? dialog.querySelector("button")).focus();
  }

  showNew(prefix) {
    const key = h("input.data", {
      required: true,
      value: prefix,
      autocomplete: "off",
      autocapitalize: "none",
      spellcheck: "false",
    });
    const fields = new ValueFields(this.keyspace, {});
    const add = () => this.#write({ key: key.value, exists: false }, () => fields.change(), "Added");
    this.#open("Add a key", [h("label", "Key", key), fields.elements()], this.#buttons("Add"), add);
    key.setSelectionRange(prefix.length, prefix.length);
  }

  showRecord(record) {
    const mayWrite = covers(this.keyspace.writable, bytesOf(record.key));
    const [title, siblings] = [shown(record.key), siblingsOf(record)];
    const remove = mayWrite && button("Delete", () => this.#confirmDelete(record), { class: "danger" });
    if (!siblings.length) return this.#open(title, h("p", "This key does not exist any more."), this.#buttons());
    if (!mayWrite || record.type !== "string") {
      return this.#open(
        title,
        siblings.map((each) => version(TYPES[record.type], each)),
        this.#buttons(null, remove),
      );
    }
    if (siblings.length > 1) return this.#showConflict(record, remove);
    const fields = new ValueFields(this.keyspace, siblings[0]);
    const facts = h("div.row", h("span.hint.grow", factsOf(siblings[0])), downloadButton(siblings[0].value));
    this.#open(title, [facts, fields.elements()], this.#buttons("Save", remove), () =>
      this.#write(record, () => fields.change(), "Saved"),
    );
  }

  #showConflict(record, remove) {
    const keep = (each) =>
      this.#write(record, () => ({ op: "put", value: each.value, ttl: remainingTtl(each) }), "Decided");
    const versions = record.siblings.map((each, index) =>
      version(
        `Value ${index + 1}`,
        each,
        button("Keep this one", () => keep(each), { "aria-label": `Keep this one: value ${index + 1}` }),
      ),
    );
    const fields = new ValueFields(this.keyspace, {});
    const other = h(
      "details",
      h("summary", "Write another value instead"),
      fields.elements(),
      h("button.primary", "Replace all by this value"),
    );
    const explanation = h(
      "p.muted",
      `These values are concurrent. The key's vector clock ${record.clock} covers the dot of each. `,
      "The one that you keep replaces the others.",
    );
    const replace = () => other.open && this.#write(record, () => fields.change(), "Decided");
    this.#open(shown(record.key), [explanation, versions, other], this.#buttons(null, remove), replace);
  }

  showLost(lost, mayWrite) {
    const path = `${keyspacePath(this.keyspace.name)}/conflicts/${encodeURIComponent(lost.id)}/restore`;
    const content = [
      version("Lost value", lost.loser),
      lost.winner && version("Lost to", lost.winner),
      mayWrite && h("p.muted", "Restoring replaces the present value of the key, even if it was written later."),
    ];
    const restore = () => mayWrite && this.#run(() => request(path, { body: {} }), "Restored");
    this.#open(shown(lost.key), content, this.#buttons(mayWrite && "Restore"), restore);
  }

  #buttons(submit, remove) {
    return [
      remove,
      h("span.grow"),
      button(submit ? "Cancel" : "Close", closeEditor),
      submit && h("button.primary", submit),
    ];
  }

  #confirmDelete(record) {
    const remove = () => this.#write(record, () => ({ op: "delete" }), "Deleted");
    this.#ask(
      "bad",
      "Delete this key?",
      null,
      button("Keep it", () => this.showRecord(record)),
      button("Delete it", remove, { class: "danger" }),
    );
  }

  #ask(tone, question, details, ...buttons) {
    this.message.replaceChildren(notice(tone, h("strong", question), details, h("div.row", buttons)));
    buttons[0].focus();
  }

  #write(seen, change, done) {
    const onChanged = ({ current }) => {
      const now = siblingsOf(current).map((each) => h("p", "Now: ", shown(each.value, 200)));
      const what = !seen.exists
        ? "This key exists already"
        : current.exists
          ? "The key has changed since you opened it"
          : "The key is gone";
      const insist =
        (done !== "Deleted" || current.exists) &&
        button(done === "Deleted" ? "Delete it anyway" : "Write mine anyway", () => this.#write(current, change, done));
      this.#ask(
        "warn",
        `${what}. Nothing was written.`,
        now,
        button("Show the current value", () => this.showRecord(current)),
        insist,
      );
    };
    return this.#run(async () => write(this.keyspace, seen, await change()), done, onChanged);
  }

  async #run(work, done, onChanged) {
    if (this.#isBusy) return;
    this.#isBusy = true;
    dialog.setAttribute("aria-busy", "true");
    try {
      await work();
      if (this.message.isConnected) closeEditor();
      toast(done);
    } catch (error) {
      const outcome = error.maybe_applied ? "The write may have happened: check the key." : "Nothing was written.";
      if (!dialog.open || !this.message.isConnected) toast(outcome);
      else if (error instanceof Changed) onChanged(error);
      else this.message.replaceChildren(notice("bad", `${sentence(error.message)} ${outcome}`));
    } finally {
      this.#isBusy = false;
      dialog.removeAttribute("aria-busy");
      this.onChange();
    }
  }
}
