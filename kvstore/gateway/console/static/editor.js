// The dialog of one key: view, add, edit and delete it, decide between its concurrent values, or restore a lost one.

import { pagePath, request } from "./api.js";
import { bytesOf, covers, dataOf, encode, isEditable, shown } from "./bytes.js";
import { byId, h, render } from "./dom.js";
import { duration, number } from "./format.js";
import { Changed, read, siblingsOf, write } from "./records.js";
import { difference, factsOf, isSameValue, preview, version } from "./values.js";
import { button, notice, sentence, toast } from "./widgets.js";

/** In base64, a larger file would exceed the size of a request. */
const FILE_BYTES_MAX = 11 << 20;
const TYPES = { string: "Value", hash: "Hash, as JSON", set: "Set, as JSON", crdt: "CRDT, as JSON", lock: "Lock holder" };
const HAS_CHANGED = "The key has changed since you opened it";
const dialog = byId("editor");
/** Counts the attempts to open something, so that only the last one is shown. */
let openings = 0;
/** The form that was open when a login ended, and its user. */
let suspended = null;
/** The editor whose form was shown last. */
let editor = null;

// The `defaultValue` of a textarea would become a part of the text of its label.
const isEdited = (field) => field.value !== (field.openedValue ?? field.defaultValue);
const hasDraft = (form) => Boolean(form) && [...form.querySelectorAll("input, textarea")].some(isEdited);

/** If the dialog has a draft, ask whether to discard it, and return true. `leave` runs if the user does so. */
export function asksAboutDraft(leave) {
  if (!hasDraft(dialog.firstChild)) return false;
  if (!dialog.open) dialog.showModal();
  editor.confirmDiscard(leave);
  return true;
}

// A browser lets a page refuse only the first Escape, so the dialog closes and opens again.
dialog.onclose = () => dialog.open || asksAboutDraft();

// The second click of a double click must not submit a form that the first one has brought up.
dialog.onclick = (event) => {
  if (event.detail > 1 && event.target.type === "submit") event.preventDefault();
};

addEventListener("beforeunload", (event) => {
  if (hasDraft(dialog.firstChild ?? suspended?.form)) event.preventDefault();
});

export function closeEditor() {
  openings++;
  dialog.close();
  dialog.replaceChildren();
}

/** Keep the open form outside the page, so that its draft returns if the same user logs in again. */
export function suspendEditor(user) {
  suspended = dialog.open ? { user, form: dialog.firstChild } : null;
}

export function resumeEditor(user) {
  if (suspended?.user === user) {
    dialog.replaceChildren(suspended.form);
    dialog.showModal();
  }
  suspended = null;
}

/** Show what has been loaded, unless the user has opened something else meanwhile. */
async function openLoaded(loading, show) {
  const opening = ++openings;
  try {
    const loaded = await loading;
    if (opening === openings && !dialog.open) show(loaded);
  } catch (problem) {
    toast(sentence(problem.message));
  }
}

export const openKey = (keyspace, key, onChange) =>
  openLoaded(read(keyspace, key), (record) => new Editor(keyspace, onChange).showRecord(record));
export const openNewKey = (keyspace, prefix, onChange) => new Editor(keyspace, onChange).showNew(prefix);

export function openLostValue(keyspace, { key, id }, onChange) {
  const lost = request(`${pagePath(keyspace.name)}/open-lost`, { body: { key, id } });
  openLoaded(Promise.all([lost, read(keyspace, key)]), (both) => new Editor(keyspace, onChange).showLost(...both));
}

/** Return the values that a key has now. */
function presentValues(record) {
  const now = siblingsOf(record);
  return now.map((each, index) => version(now.length > 1 ? `Now: value ${index + 1}` : "Now", each));
}

/** The fields for a value and its expiry. A value that a text field would change can only be replaced by a file. */
class ValueFields {
  #file = null;

  /** `seen` is the value that is edited, if any. `exists` says whether its key does. */
  constructor(keyspace, seen, exists) {
    Object.assign(this, { seen, exists });
    this.text = isEditable(seen.value ?? "")
      ? h("textarea", { rows: 9, spellcheck: "false", autocapitalize: "none" })
      : null;
    if (this.text) this.text.value = this.text.openedValue = seen.value ?? "";
    this.place = h("div", this.text ? h("label", "Value", this.text) : this.#uneditable(seen.value));
    const usual = keyspace.ttl_ms ? `${duration(keyspace.ttl_ms)}, the default` : "never";
    this.ttl = h("input", { placeholder: exists ? "unchanged" : usual, autocomplete: "off", autocapitalize: "none" });
    this.limit = Math.min(keyspace.value_bytes_max, FILE_BYTES_MAX);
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
        h("label", "Expires in (30s, 2h or never)", this.ttl),
        h("label", "Or take the value from a file", file),
      ),
    ];
  }

  #choose(file) {
    this.#file = file;
    this.place.hidden = Boolean(file);
  }

  /** Whether the value is no longer the one that was opened, which for a new one is empty. */
  get hasEditedValue() {
    return Boolean(this.#file || (this.text && isEdited(this.text)));
  }

  /** Return the change that gives `record` what the fields show. It is another than the opened one after a conflict. */
  async change(record) {
    if (this.#file?.size > this.limit)
      throw new Error(`the file has ${number(this.#file.size)} bytes, and the limit here is ${number(this.limit)}`);
    let ttl = this.ttl.value.trim() || (this.exists ? null : "");
    if (!ttl && this.exists && !record.exists) {
      if (this.seen.expires) {
        this.ttl.placeholder = "";
        throw new Error("the key is gone, and so is its expiry: enter a new one, or never");
      }
      ttl = "never"; // as it was opened; a new key would get the default ttl
    }

    if (this.#file) return { ttl, value: dataOf(new Uint8Array(await this.#file.arrayBuffer())) };
    if (this.hasEditedValue) return { ttl, value: dataOf(encode(this.text.value)) };
    return this.keepsValueOf(record) ? { ttl } : { ttl, value: this.seen.value ?? "" };
  }

  /** Return whether `record` has only the value that was opened, which then need not be sent. */
  keepsValueOf(record) {
    const [only, ...others] = siblingsOf(record);
    return Boolean(only) && !others.length && record.type === "string" && isSameValue(only, this.seen);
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
    editor = this;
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
    key.oninput = () => render(this.message); // "Write mine anyway" is about the key that was entered before
    const fields = new ValueFields(this.keyspace, {}, false);
    const add = () => this.#write({ key: key.value, exists: false, state: "" }, fields, "Added");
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
    const fields = new ValueFields(this.keyspace, siblings[0], true);
    const content = [h("div.row", factsOf(siblings[0])), fields.elements()];
    this.#open(title, content, this.#buttons("Save", remove), () => this.#write(record, fields, "Saved"));
  }

  #showConflict(record, remove) {
    const keep = (sibling) => this.#write(record, { change: () => ({ sibling }), needsSeenValues: true }, "Decided");
    const versions = record.siblings.map((each, index) =>
      version(
        `Value ${index + 1}`,
        each,
        button("Keep this one", () => keep(index), { "aria-label": `Keep this one: value ${index + 1}` }),
      ),
    );
    const fields = new ValueFields(this.keyspace, { expires: record.expires }, true);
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
    const replace = () => this.#write(record, fields, "Decided");
    const confirmEmpty = () =>
      this.#confirm("Replace all values by an empty one?", "Go on editing", "Write an empty value", replace);
    const submit = () => other.open && (fields.hasEditedValue ? replace() : confirmEmpty());
    this.#open(shown(record.key), [explanation, versions, other], this.#buttons(null, remove), submit);
  }

  showLost(lost, record) {
    const mayWrite = covers(this.keyspace.writable, bytesOf(lost.key));
    const content = [
      record.exists ? presentValues(record) : h("p", "The key has no value now."),
      version("Lost value", lost.loser),
      lost.winner && version("Lost to", lost.winner),
    ];
    const onChanged = ({ current }) => {
      this.showLost(lost, current);
      render(this.message, notice("warn", h("strong", `${HAS_CHANGED}. Nothing was written.`)));
    };
    const restore = () =>
      mayWrite && this.#run(() => write(this.keyspace, record, { lost: lost.id }), "Restored", onChanged);
    this.#open(shown(lost.key), content, this.#buttons(mayWrite && "Restore"), restore);
    if (mayWrite && record.exists) render(this.message, h("p.muted", "Restoring replaces what the key has now."));
  }

  #buttons(submit, remove) {
    return [
      remove,
      h("span.grow"),
      submit ? button("Cancel", closeEditor) : button("Close", () => asksAboutDraft() || closeEditor()),
      submit && h("button.primary", submit),
    ];
  }

  #confirmDelete(record) {
    const remove = () => this.#write(record, { change: () => ({ op: "delete" }) }, "Deleted");
    this.#confirm("Delete this key?", "Keep it", "Delete it", remove);
  }

  confirmDiscard(leave) {
    this.#confirm("Discard your changes?", "Go on editing", "Discard them", () => {
      closeEditor();
      leave?.();
    });
  }

  #confirm(question, no, yes, act) {
    const buttons = [button(no, () => this.#endQuestion()), button(yes, act, { class: "danger" })];
    this.#ask("bad", question, null, ...buttons);
  }

  #ask(tone, question, details, ...buttons) {
    this.message.replaceChildren(notice(tone, h("strong", question), details, h("div.row", buttons)));
    buttons[0].focus();
  }

  #endQuestion() {
    render(this.message);
    dialog.querySelector("textarea, pre, button").focus();
  }

  /** Write `edit.change(record)`. If the key has changed, the draft stays while the user decides. */
  #write(seen, edit, done, change = () => edit.change(seen)) {
    const onChanged = ({ current }) => {
      const [before, now] = [siblingsOf(seen), siblingsOf(current)];
      const details = before.length === 1 && now.length === 1 ? difference(before[0], now[0]) : presentValues(current);
      const what = !seen.exists
        ? "This key exists already"
        : current.exists
          ? HAS_CHANGED
          : "The key is gone";
      const isDelete = done === "Deleted";
      const insist =
        !edit.needsSeenValues &&
        (!isDelete || current.exists) &&
        button(isDelete ? "Delete it anyway" : "Write mine anyway", () => this.#write(current, edit, done));
      const hasOnlyNewExpiry = edit.exists && edit.ttl.value.trim() && !edit.hasEditedValue;
      const mayKeepTheirs = hasOnlyNewExpiry && now.length === 1 && !edit.keepsValueOf(current);
      const setExpiry = () => this.#write(current, edit, done, () => ({ ttl: edit.ttl.value.trim() || null }));
      this.#ask(
        "warn",
        `${what}. Nothing was written.`,
        h("div.difference", details),
        button("Go on editing", () => this.#endQuestion()),
        button("Discard mine", () => this.showRecord(current)),
        mayKeepTheirs && button("Set only my expiry", setExpiry),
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
      else {
        const saysOutcome = /nothing was (done|written)/i.test(error.message);
        this.message.replaceChildren(notice("bad", `${sentence(error.message)} ${saysOutcome ? "" : outcome}`));
      }
    } finally {
      this.#isBusy = false;
      dialog.removeAttribute("aria-busy");
      this.onChange();
    }
  }
}
