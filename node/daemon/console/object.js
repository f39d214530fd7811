// One key: its value, the entries of an object, and its history.

import { json, records, url } from "./api.js";
import { keyTable } from "./browse.js";
import { badge, card, empty, facts, failure, fill, h, route, table } from "./dom.js";
import { deletion, editor } from "./editor.js";
import { describeFile, fileDownload, isFile } from "./file.js";
import { bytes, PREVIEW_BYTES, preview, timestamp } from "./format.js";
import { capturesOf, ownName } from "./names.js";
import { hasSamples, series } from "./series.js";
import { isWhole, read } from "./stored.js";
import { display, download } from "./value.js";

const SHOWN_CHANGES = 100;

/** @typedef {import("./app.js").Context} Context */

/** @type {(context: Context) => HTMLElement[]} */
export function object(context) {
  const { session, cluster, collection, query, signal } = context;
  const key = query.get("key");
  const title = (...rest) => h("h1", {}, h("a", { href: route("browse", { collection }) }, collection), " / ", rest);
  if (key === null) return [title("new object"), card(null, editor(context, null, null))];
  const [id, entry] = key.split("/");
  const [value, entries, changes] = [card(null, empty("Loading…")), h("div"), h("div", {}, empty("Loading…"))];
  const past = card("History", changes);
  const name = h("span", { title: key }, heading({ ...context, captures: capturesOf(cluster, collection) }, key));
  const load = async () => {
    // Not every user sees the cluster. If the metadata is refused, the read of the key reports the cause.
    const { capture: captures } = await json(url([session.root, "@meta", collection]), signal).catch(() => ({}));
    const named = { ...context, captures };
    fill(name, heading(named, key));
    const stored = await read(context, key);
    // A read of a series returns its newest sample. A lock or a file in its collection has no samples.
    if (!entry && captures?.some(({ series }) => series) && (!stored || (await hasSamples(context, key)))) {
      past.remove();
      return fill(value, series(context, key));
    }
    if (!entry) {
      const listed = keyTable(named, "Entries", { pattern: `${id}/*`, partitions: 1 });
      listed.catch(failure).then((rows) => fill(entries, rows && card("Entries", rows)));
    }
    return stored ? show(named, key, stored, value) : fill(value, empty("This key has no value."));
  };
  load().catch((error) => fill(value, failure(error)));
  history(context, key).catch(failure).then((rows) => fill(changes, rows));
  return [title(name), value, entries, past];
}

/** @type {(context: Context, key: string) => import("./dom.js").Child} */
function heading({ collection, captures }, key) {
  const [id, entry] = key.split("/");
  const [object, whole] = [id, key].map((stored) => ownName(captures, stored));
  if (!entry) return object;
  const rest = whole.startsWith(`${object}/`) ? whole.slice(object.length + 1) : entry;
  return [h("a", { href: route("object", { collection, key: id }) }, object), " / ", rest];
}

/** @type {(context: Context, key: string, stored: import("./stored.js").Stored, place: HTMLElement) => Promise<void>} */
async function show(context, key, stored, place) {
  const { session, collection, signal } = context;
  const command = new URLSearchParams({ key: [session.root, "@cmd", collection, "*", key].join("/") });
  const { may_query } = await json(`console/session?${command}`, signal);
  const [actions, notice] = [h("div", { class: "actions" }), h("div", { class: "outcome" })];
  const edit = () => {
    fill(place, editor(context, key, stored));
    place.querySelector("textarea").focus();
  };
  const remove = () => {
    actions.replaceWith(deletion(context, key, stored));
    place.querySelector("[type=button]").focus();
  };
  const file = isFile(key, stored) ? describeFile(stored) : null;
  const onclick = async () => fill(notice, await download(context, key, stored).catch(failure));
  const save = file ? fileDownload(context, key, notice) : h("button", { onclick }, "Download");
  // A text area would change the line ends.
  const isEditable = !file && stored.text !== null && isWhole(stored) && !stored.text.includes("\r");
  if (session.data === "read_write" && may_query) {
    fill(actions, isEditable && h("button", { onclick: edit }, "Edit"), save, h("button", { class: "danger", onclick: remove }, "Delete"));
  } else {
    fill(actions, save, h("small", {}, may_query ? "Read-only. Set http.data to true to edit." : "You may not change this key."));
  }
  const content = file?.hash ?? display(context, key, stored);
  fill(place, metadata(stored, file?.size ?? bytes(stored.size)), stored.mismatch && failure(stored.mismatch), content, actions, notice);
}

/** @type {(stored: import("./stored.js").Stored, size: string) => HTMLElement} */
function metadata({ headers }, size) {
  const expires = Number(headers.get("Odgm-Expires-Unix-Ms"));
  return facts([
    ["Revision", headers.get("Odgm-Revision")],
    ["Version", headers.get("Odgm-Version") ?? "–"],
    ["Size", size],
    headers.has("Odgm-Ros-Type") ? ["ROS type", headers.get("Odgm-Ros-Type")] : ["Encoding", headers.get("Odgm-Encoding") || "none"],
    ["Expires", expires ? timestamp(expires) : "never"],
  ]);
}

/** @type {(context: Context, key: string) => Promise<import("./dom.js").Child>} */
async function history({ session, collection, signal }, key) {
  const replay = (previous) => records(url([session.root, "@ev", collection, "*", key], { last: SHOWN_CHANGES, preview: PREVIEW_BYTES, previous }), signal);
  let hasPrevious = true;
  const changes = await replay(1).catch((error) => {
    // Some kinds of collections, and nodes of version 0.3, keep no replaced values.
    if (error.code !== "UNSUPPORTED" && error.code !== "INVALID_PARAMETER") throw error;
    hasPrevious = false;
    return replay();
  });
  if (!changes.length) return empty("No change of this key is retained.");
  const cells = (change) => {
    const kind = badge(change.kind, change.kind === "put" ? "" : "bad");
    return [timestamp(change.time), kind, h("code", { class: "preview" }, preview(change)), ...(hasPrevious ? [replaced(change)] : []), change.revision];
  };
  const note = changes.length === SHOWN_CHANGES && h("div", { class: "footer" }, empty(`The last ${SHOWN_CHANGES} changes`));
  return [table("History", ["Time", "Change", "Value", ...(hasPrevious ? ["Replaced"] : []), "#Revision"], changes.reverse().map(cells)), note];
}

/** @type {(change: {previous?: any}) => import("./dom.js").Child} */
function replaced({ previous }) {
  if (!previous) return h("small", {}, h("i", {}, previous === null ? "no value" : "unknown"));
  return [h("code", { class: "preview" }, preview(previous)), h("small", {}, `written ${timestamp(previous.time)}`)];
}
