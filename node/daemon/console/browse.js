// The object browser: the keys of a collection that match a pattern and a filter.

import { json, selection, url } from "./api.js";
import { card, collectionField, empty, failure, field, fill, h, input, route, row, searchForm, table } from "./dom.js";
import { describeFile } from "./file.js";
import { bytes, count, counted, preview } from "./format.js";
import { ordered, PAGE, total } from "./listing.js";
import { keyOf, nameOf } from "./names.js";

const HEADINGS = ["Key", "Value", "#Size", "#Partition", "#Revision"];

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
  const found = await keyTable({ ...context, captures: capture }, "Objects", { pattern, partitions, where, captured });
  return found ?? empty(isAll ? "This collection is empty." : "No key matches.");
}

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
function cells({ captures }, record) {
  const link = h("a", { href: route("object", { collection: record.collection, key: keyOf(record) }) }, nameOf(captures, record));
  const [value, size] = record.encoding === "odgm/file" ? ["file", describeFile({ text: record.value }).size] : [preview(record), bytes(record.size)];
  return [link, h("code", { class: "preview" }, value), size, record.partition, record.revision];
}
