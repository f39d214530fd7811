// One key: its value, its history, and the editor.

import { json, lines, request, url } from "./api.js";
import { badge, card, empty, facts, failure, field, fill, h, input, route, table } from "./dom.js";
import { bytes, isJson, jsonTokens, preview, timestamp } from "./format.js";
import { isSeries, series } from "./series.js";

/** A longer value is shown in part, and cannot be edited here. */
const SHOWN_CHARACTERS = 256 * 1024;
const SHOWN_CHANGES = 100;

/**
 * @typedef {import("./app.js").Context} Context
 * @typedef {{headers: Headers, content: Uint8Array, text: string | null}} Stored `text` is null for a binary value.
 */

/** @type {(context: Context, key: string, parameters?: object) => string} */
const pathOf = ({ session, collection }, key, parameters) => url([session.root, collection, "*", key], parameters);

/** @type {(context: Context) => HTMLElement[]} */
export function object(context) {
  const { collection, query } = context;
  const key = query.get("key");
  const title = h("h1", {}, h("a", { href: route("browse", { collection }) }, collection), " / ", key ?? "new object");
  if (key === null) return [title, card(null, editor(context, null, null))];
  const [value, changes] = [card(null, empty("Loading…")), h("div", {}, empty("Loading…"))];
  const past = card("History", changes);
  const explain = async (error) => {
    if (error.code !== "NOT_FOUND") throw error;
    if (key.includes("/") || !(await isSeries(context))) return fill(value, absent(context, key));
    past.remove();
    fill(value, series(context, key));
  };
  show(context, key, value).catch(explain).catch((error) => fill(value, failure(error)));
  history(context, key).then((rows) => fill(changes, rows), (error) => fill(changes, failure(error)));
  return [title, value, past];
}

/** @type {(context: Context, key: string) => HTMLElement} */
function absent({ collection }, key) {
  const pattern = `${key.split("/")[0]}/**`;
  return empty("This key has no value. ", h("a", { href: route("browse", { collection, pattern }) }, "List the object's entries"), ".");
}

/** @type {(content: Uint8Array) => string | null} */
function decode(content) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(content);
  } catch {
    return null;
  }
}

/** @type {(context: Context, key: string, place: HTMLElement) => Promise<void>} */
async function show(context, key, place) {
  const { session, collection, signal } = context;
  const command = new URLSearchParams({ key: [session.root, "@cmd", collection, "*", key].join("/") });
  const [response, { may_query }] = await Promise.all([
    request(pathOf(context, key), { signal }),
    json(`console/session?${command}`, signal),
  ]);
  const [headers, content] = [response.headers, new Uint8Array(await response.arrayBuffer())];
  const stored = { headers, content, text: decode(content) };
  const edit = () => {
    fill(place, editor(context, key, stored));
    place.querySelector("textarea").focus();
  };
  // A text area would change the line ends.
  const isEditable = stored.text !== null && stored.text.length <= SHOWN_CHARACTERS && !stored.text.includes("\r");
  const actions = h("div", { class: "actions" });
  const remove = h("button", { class: "danger", onclick: () => confirmDelete(context, key, stored, actions) }, "Delete");
  if (session.data === "read_write" && may_query) {
    fill(actions, isEditable && h("button", { onclick: edit }, "Edit"), remove);
  } else {
    fill(actions, h("small", {}, may_query ? "Read-only. Set http.data to true to edit." : "You may not change this key."));
  }
  const expires = Number(headers.get("Odgm-Expires-Unix-Ms"));
  const metadata = facts([
    ["Revision", headers.get("Odgm-Revision")],
    ["Version", headers.get("Odgm-Version") ?? "–"],
    ["Size", bytes(content.length)],
    ["Encoding", headers.get("Odgm-Encoding") || "none"],
    ["Expires", expires ? timestamp(expires) : "never"],
  ]);
  fill(place, metadata, h("pre", { class: "value", tabindex: 0, "aria-label": "Value" }, formatted(stored)), actions);
}

/** @type {(stored: Stored) => import("./dom.js").Child} */
function formatted({ content, text }) {
  if (text === null) {
    const digits = Array.from(content.slice(0, 1024), (byte) => byte.toString(16).padStart(2, "0"));
    return digits.join(" ") + (content.length > digits.length ? " …" : "");
  }
  if (text.length > SHOWN_CHARACTERS) return `${text.slice(0, SHOWN_CHARACTERS)}…`;
  if (!isJson(text)) return text;
  const shown = h("span");
  for (const [kind, token] of jsonTokens(text)) shown.append(kind ? h("span", { class: kind }, token) : token);
  return shown;
}

/** @type {(view: string, parameters: Record<string, string>) => void} */
function go(view, parameters) {
  if (location.hash === route(view, parameters)) dispatchEvent(new HashChangeEvent("hashchange"));
  location.hash = route(view, parameters);
}

/** @type {(error: any) => HTMLElement} */
function refusal(error) {
  const changed = error.code === "EXISTS" ? "This key already has a value." : "The object has changed since you opened it.";
  return failure(error.status === 412 ? new Error(`${changed} Nothing was written.`) : error);
}

/** @type {(context: Context, key: string, stored: Stored, actions: HTMLElement) => void} */
function confirmDelete(context, key, stored, actions) {
  const { collection } = context;
  const onclick = () =>
    request(pathOf(context, key), { method: "DELETE", headers: condition(context, stored) }).then(
      () => go("browse", { collection }),
      (error) => fill(actions, refusal(error)),
    );
  const cancel = h("button", { onclick: () => go("object", { collection, key }) }, "Cancel");
  const question = key.includes("/") ? "Delete this entry?" : "Delete this object with all of its entries?";
  fill(actions, h("b", { role: "alert" }, question), h("button", { class: "danger", onclick }, "Yes, delete"), cancel);
  cancel.focus();
}

/**
 * A write must not overwrite what the user has not seen. Collections without versions have no conditions.
 * @type {(context: Context, stored: Stored | null) => Record<string, string>}
 */
function condition({ cluster, collection }, stored) {
  if (stored) return stored.headers.has("Odgm-Version") ? { "If-Match": stored.headers.get("ETag") } : {};
  const kind = cluster?.collections.find(({ name }) => name === collection)?.replication;
  return kind === "mst" || kind === "eventual" ? {} : { "If-None-Match": "*" };
}

/** @type {(context: Context, key: string | null, stored: Stored | null) => HTMLElement} */
function editor(context, key, stored) {
  const { collection } = context;
  const name = Object.assign(input("key", key, "object or object/entry"), { required: true, readOnly: key !== null });
  const encoding = input("encoding", stored ? stored.headers.get("Odgm-Encoding") : "application/json", "none");
  const text = Object.assign(h("textarea", { rows: 12, spellcheck: "false" }), { value: stored?.text ?? "" });
  const notice = h("div");
  const save = async () => {
    if (encoding.value.includes("json") && !isJson(text.value)) throw new Error("The value is not valid JSON.");
    const headers = { ...condition(context, stored), ...(encoding.value && { "Content-Type": encoding.value }) };
    // The key keeps its attachment and its deadline.
    const [attachment, expires] = ["Odgm-Attachment", "Odgm-Expires-Unix-Ms"].map((it) => stored?.headers.get(it));
    if (attachment) headers["Odgm-Attachment"] = attachment;
    const ttl = expires ? `${Math.max(expires - Date.now(), 1000)}ms` : undefined;
    const body = new TextEncoder().encode(text.value);
    await request(pathOf(context, name.value, { ttl }), { method: "PUT", headers, body });
    go("object", { collection, key: name.value });
  };
  const onsubmit = (event) => {
    event.preventDefault();
    save().catch((error) => fill(notice, refusal(error)));
  };
  const cancel = () => (key === null ? go("browse", { collection }) : go("object", { collection, key }));
  return h(
    "form",
    { onsubmit },
    h("div", { class: "controls" }, field("Key", name), field("Encoding", encoding)),
    field("Value", text),
    notice,
    h("div", { class: "actions" }, h("button", { class: "primary" }, "Save"), h("button", { type: "button", onclick: cancel }, "Cancel")),
  );
}

/** @type {(context: Context, key: string) => Promise<HTMLElement>} */
async function history({ session, collection, signal }, key) {
  const rows = [];
  for await (const change of lines(url([session.root, "@ev", collection, "*", key]), signal)) {
    const kind = badge(change.kind, change.kind === "put" ? "" : "bad");
    rows.unshift([timestamp(change.time), kind, h("code", { class: "preview" }, preview(change)), change.revision]);
    rows.length = Math.min(rows.length, SHOWN_CHANGES);
  }
  return rows.length ? table("History", ["Time", "Change", "Value", "#Revision"], rows) : empty("No change of this key is retained.");
}
