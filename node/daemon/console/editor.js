// The forms that edit and delete a key.

import { failure, field, fill, go, h, input } from "./dom.js";
import { isJson } from "./format.js";
import { ownName } from "./names.js";
import { Conflict, overwrite, write } from "./stored.js";
import { asText } from "./value.js";

/** Excludes relatives such as `text/json5` and `application/x-ndjson`, which are not one JSON document. */
const JSON_ENCODING = /^([^;]*[/+])?json\s*(;|$)/i;

/**
 * @typedef {import("./app.js").Context} Context
 * @typedef {import("./stored.js").Stored} Stored
 */

/**
 * A form that makes one change at a time. After a conflict, it shows the current value and offers to go ahead.
 * @param {Context} context
 * @param {Stored | null} seen
 * @param {object} parts
 * @param {import("./dom.js").Child} [parts.fields]
 * @param {import("./dom.js").Child} parts.actions
 * @param {string} parts.anyway The label of the button that goes ahead.
 * @param {() => [string, import("./stored.js").Change]} parts.entered Returns the key and its change.
 * @param {(key: string) => void} parts.onDone
 * @returns {HTMLElement}
 */
function changeForm(context, seen, { fields, actions, anyway, entered, onDone }) {
  const [notice, force] = [h("div"), h("button", { class: "danger", hidden: true }, anyway)];
  // A change is completed even if the view closes.
  const lasting = { ...context, signal: undefined };
  let contested;
  const onsubmit = async (event) => {
    event.preventDefault();
    if (event.target.ariaBusy) return;
    event.target.ariaBusy = "true";
    try {
      const [key, change] = entered();
      const isForced = event.submitter === force && key === contested;
      contested = key;
      await (isForced ? overwrite(lasting, key, change) : write(lasting, key, seen, change));
      if (!context.signal.aborted) onDone(key);
    } catch (error) {
      force.hidden = !(error instanceof Conflict);
      fill(notice, failure(error), error.current && h("div", { class: "current" }, h("small", {}, "Stored now"), asText(error.current, "Stored now")));
    }
    event.target.ariaBusy = null;
  };
  return h("form", { onsubmit }, fields, notice, h("div", { class: "actions" }, actions, force));
}

/** @type {(context: Context, key: string | null) => HTMLElement} */
const cancel = ({ collection }, key) =>
  h("button", { type: "button", onclick: () => go(key === null ? "browse" : "object", { collection, key }) }, "Cancel");

/** @type {(context: Context, key: string | null, stored: Stored | null) => HTMLElement} */
export function editor(context, key, stored) {
  const name = Object.assign(input("key", key && ownName(context.captures, key), "object or object/entry"), { required: true, readOnly: key !== null });
  const encoding = input("encoding", stored ? stored.headers.get("Odgm-Encoding") : "application/json", "none");
  const ttl = input("ttl", "", stored?.headers.has("Odgm-Expires-Unix-Ms") ? "unchanged, or 30m or none" : "none, or 30m");
  const text = Object.assign(h("textarea", { rows: 12, spellcheck: "false" }), { value: stored?.text ?? "" });
  return changeForm(context, stored, {
    fields: [h("div", { class: "controls" }, field("Key", name), field("Encoding", encoding), field("Time to live", ttl)), field("Value", text)],
    actions: [h("button", { class: "primary" }, "Save"), cancel(context, key)],
    anyway: "Overwrite",
    entered() {
      if (JSON_ENCODING.test(encoding.value) && !isJson(text.value)) throw new Error("The value is not valid JSON.");
      return [key ?? name.value, { text: text.value, encoding: encoding.value, ttl: ttl.value.trim() }];
    },
    onDone: (key) => go("object", { collection: context.collection, key }),
  });
}

/** @type {(context: Context, key: string, stored: Stored) => HTMLElement} */
export function deletion(context, key, stored) {
  const question = key.includes("/") ? "Delete this entry?" : "Delete this object with all of its entries?";
  return changeForm(context, stored, {
    actions: [h("b", { role: "alert" }, question), h("button", { class: "danger" }, "Yes, delete"), cancel(context, key)],
    anyway: "Delete anyway",
    entered: () => [key, null],
    onDone: () => go("browse", { collection: context.collection }),
  });
}
