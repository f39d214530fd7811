// The object browser: the keys of a collection that match a pattern and a filter.

import { json, records, selection, url } from "./api.js";
import { card, collectionField, empty, failure, field, fill, h, input, route, row, searchForm, table } from "./dom.js";
import { describeFile } from "./file.js";
import { bytes, count, counted, preview, timestamp } from "./format.js";
import { ordered, PAGE, total } from "./listing.js";
import { keyOf, nameOf } from "./names.js";
import { newestSample } from "./series.js";

const HEADINGS = ["Key", "Value", "#Size", "#Partition", "#Revision"];
/** The newest changes that are searched for deleted keys: in one partition, and in all together. */
const [SEARCHED, SEARCHED_IN_ALL] = [1000, 8000];

/** @type {(context: import("./app.js").Context) => HTMLElement[]} */
export function browse(context) {
  const { session, cluster, collection, query } = context;
  const [pattern, filter] = [query.get("pattern") ?? "", query.get("where") ?? ""];
  const form = searchForm(
    "browse",
    collectionField(cluster?.collections, collection),
    field("Keys", input("pattern", pattern, "all, or robot$* or alice/**")),
    field("Filter", input("where", filter, "/battery < 20 and /status = idle")),
    h("button", { class: "primary" }, "Search"),
  );
  const mayWrite = session.data === "read_write" && collection;
  const create = mayWrite && h("a", { class: "button", href: route("object", { collection }) }, "New object");
  const results = card(null, empty(collection ? "Loading…" : "Choose a collection."));
  if (collection) find(context, pattern || "**", filter.trim()).catch(failure).then((shown) => fill(results, shown));
  return [h("div", { class: "heading" }, h("h1", {}, "Objects"), create), card(null, form), results];
}

/** @type {(context: import("./app.js").Context, typed: string, where: string) => Promise<import("./dom.js").Child>} */
async function find(context, typed, where) {
  const { partitions, capture } = await json(url([context.session.root, "@meta", context.collection]), context.signal);
  const isAll = typed === "**" && !where;
  // A series is listed by its keys, not by its samples.
  const [pattern, { captured }] = selection(capture, isAll && capture?.some(({ series }) => series) ? "*" : typed);
  const [named, search] = [{ ...context, captures: capture }, { pattern, partitions, where, captured }];
  const found = await keyTable(named, "Objects", search);
  const onclick = async () => {
    fill(deleted, empty("Loading…"));
    fill(deleted, h("h2", {}, "Deleted keys"), await deletedKeys(named, search).catch(failure));
    deleted.querySelector("a")?.focus();
  };
  const deleted = h("div", { class: "deleted" }, h("button", { onclick }, "Show deleted keys"));
  return [found ?? empty(isAll ? "This collection is empty." : "No key matches."), !where && deleted];
}

/**
 * Returns links to the keys whose last change is a delete, newest first.
 * @type {(context: import("./app.js").Context, search: import("./listing.js").Search) => Promise<import("./dom.js").Child>}
 */
async function deletedKeys({ session, collection, captures, signal }, { pattern, partitions, captured }) {
  const last = Math.min(Math.ceil(SEARCHED_IN_ALL / partitions), SEARCHED);
  const lines = await records(url([session.root, "@ev", collection, "*", pattern], { captured, last, preview: 0, end: 1 }), signal);
  const newest = new Map(lines.filter(({ code }) => !code).map((change) => [keyOf(change), change]));
  const deletes = [...newest.values()].filter(({ kind }) => kind === "delete").sort((a, b) => new Date(b.time) - new Date(a.time));
  const rows = deletes.slice(0, PAGE).map((change) => [link(captures, change), timestamp(change.time)]);
  const isPartial = deletes.length > PAGE || lines.some((end) => end.count === last);
  return [
    rows.length ? table("Deleted", ["Key", "#Deleted"], rows) : empty("No deleted key was found in the history."),
    isPartial && h("p", { class: "note" }, "This covers only the newest changes. To find older ones, search for fewer keys."),
  ];
}

/** @type {(captures: import("./names.js").Capture[] | undefined, record: any) => HTMLElement} */
const link = (captures, record) => h("a", { href: route("object", { collection: record.collection, key: keyOf(record) }) }, nameOf(captures, record));

/**
 * Returns a table that grows page by page, or null if no key matches.
 * @type {(context: import("./app.js").Context, label: string, search: import("./listing.js").Search) => Promise<HTMLElement[] | null>}
 */
export async function keyTable(context, label, search) {
  const found = ordered(context, search);
  let [next, ofAll] = [await found.next(), ""];
  if (next.done) return null;
  const [rows, summary, button] = [table(label, HEADINGS, []), empty(), h("button", {}, "Show more")];
  const [body, footer] = [rows.tBodies[0], h("div", { class: "footer" }, summary, button)];
  const summarize = () => {
    const shown = counted(body.rows.length, "key");
    fill(summary, next.done ? shown : `The first ${shown}${ofAll}`);
  };
  const more = async () => {
    const first = body.rows.length;
    button.disabled = true;
    while (!next.done && body.rows.length < first + PAGE) {
      body.append(row(HEADINGS, cells(context, next.value)));
      next = await found.next();
    }
    Object.assign(button, { disabled: false, hidden: next.done });
    summarize();
    if (first) body.rows[first].querySelector("a").focus();
  };
  button.addEventListener("click", () => more().catch((error) => fill(footer, failure(error))));
  await more();
  if (!next.done) {
    total(context, search)
      .then((all) => ` of ${all.isExact ? "" : "at least "}${count(all.count)}`, (error) => ` (no total: ${error.message})`)
      .then((text) => {
        ofAll = text;
        summarize();
      });
  }
  return [rows, footer];
}

/** @type {(context: import("./app.js").Context, record: any) => import("./dom.js").Child[]} */
function cells(context, record) {
  const { captures } = context;
  const [value, size] = record.encoding === "odgm/file" ? ["file", describeFile({ text: record.value }).size] : [preview(record), bytes(record.size)];
  const shown = h("code", { class: "preview" }, value);
  if (record.value === null && captures?.some(({ series }) => series)) {
    fill(shown, "…");
    const show = (sample) => fill(shown, sample ? preview(sample) : value);
    newestSample(context, keyOf(record)).then(show, (error) => fill(shown, error.message));
  }
  return [link(captures, record), shown, size, record.partition, record.revision];
}
