// The object browser: the keys of a collection that match a pattern and a filter.

import { json, lines, selection, url } from "./api.js";
import { card, collectionField, empty, failure, field, fill, h, input, route, row, searchForm, table } from "./dom.js";
import { counted, isJson, keyOf, nameOf, preview } from "./format.js";

const PAGE = 50;
const HEADINGS = ["Key", "Value", "#Partition", "#Revision"];
const OPERATORS = { "=": "eq", "==": "eq", "!=": "ne", "<": "lt", "<=": "le", ">": "gt", ">=": "ge" };

/**
 * Translates `/battery < 20 and /status = idle` into the `where` parameter.
 * @type {(text: string) => string}
 */
function conditions(text) {
  const condition = (part) => {
    const [, pointer, operator, value] = part.trim().match(/^(\/.*?)\s*(<=|>=|!=|==?|<|>)\s*(.+)$/) ?? [];
    if (!operator) throw new Error(`"${part}" is not a condition. Write one like /battery < 20.`);
    return `[${JSON.stringify(pointer)},"${OPERATORS[operator]}",${isJson(value) ? value : JSON.stringify(value)}]`;
  };
  return text.trim() && `[${text.split(/\s+and\s+(?=\/)/).map(condition)}]`;
}

/**
 * Yields the matching keys, and requests them only as they are needed.
 * @type {(context: import("./app.js").Context, pattern: string, filter: string, onProgress: (text: string) => void) => AsyncGenerator<any>}
 */
async function* matches({ session, collection, signal }, typed, filter, onProgress) {
  const parameters = { where: conditions(filter), cons: "local", end: 1, limit: PAGE };
  const { partitions, capture } = await json(url([session.root, "@meta", collection]), signal);
  // A series is listed by its keys, not by its samples.
  const isSeries = capture?.some(({ series }) => series);
  const [pattern, { captured }] = selection(capture, isSeries && typed === "**" && !filter ? "*" : typed);
  const isOneObject = !(isSeries && captured) && !(captured ?? pattern.split("/")[0]).includes("*");
  for (let partition = 0; partition < (isOneObject ? 1 : partitions); partition++) {
    onProgress(`Searching partition ${partition + 1} of ${partitions}…`);
    let cursor;
    do {
      const page = [];
      const path = url([session.root, collection, partition, pattern], { ...parameters, captured, cursor });
      for await (const record of lines(path, signal)) page.push(record);
      const end = page.pop();
      cursor = end.next;
      yield* page;
    } while (cursor);
  }
}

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
  const results = collection ? list(context, pattern || "**", filter) : empty("Choose a collection.");
  return [h("div", { class: "heading" }, h("h1", {}, "Objects"), create), card(null, form), card(null, results)];
}

/** @type {(context: import("./app.js").Context, pattern: string, filter: string) => HTMLElement[]} */
function list(context, pattern, filter) {
  const [rows, footer] = [table("Objects", HEADINGS, []), h("div", { class: "footer" }, empty("Loading…"))];
  const found = matches(context, pattern, filter, (text) => fill(footer, empty(text)));
  const body = rows.tBodies[0];
  const add = (record) => {
    const link = h("a", { href: route("object", { collection: context.collection, key: keyOf(record) }) }, nameOf(record));
    body.append(row(HEADINGS, [link, h("code", { class: "preview" }, preview(record)), record.partition, record.revision]));
    rows.hidden = false;
  };
  const more = async () => {
    const first = body.rows.length;
    let isDone = false;
    try {
      while (!isDone && body.rows.length < first + PAGE) {
        const { value, done } = await found.next();
        isDone = done;
        if (!done) add(value);
      }
      const none = pattern === "**" && !filter ? "This collection is empty." : "No key matches.";
      const summary = body.rows.length ? `${isDone ? "" : "The first "}${counted(body.rows.length, "key")}` : none;
      fill(footer, empty(summary), !isDone && h("button", { onclick: more }, "Show more"));
      if (first) body.rows[first]?.querySelector("a").focus();
    } catch (error) {
      fill(footer, failure(error));
    }
  };
  rows.hidden = true;
  more();
  return [rows, footer];
}
