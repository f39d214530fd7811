// What the views of the applications' report have in common.

import { card, h, route, table } from "./dom.js";
import { duration, timestamp } from "./format.js";

/**
 * A card with a table, or with the text `none` if there are no rows.
 * @type {(title: string, headings: string[], rows: any[][], none: any, ...more: any[]) => HTMLElement}
 */
export const section = (title, headings, rows, none, ...more) =>
  card(title, rows.length ? h("div", { class: "report" }, table(title, headings, rows)) : note(none), more);

/** @type {(...content: any[]) => HTMLElement} */
export const note = (...content) => h("p", { class: "note" }, content);

/** @type {(collection: string, key: string, text?: string) => HTMLElement} */
export const objectLink = (collection, key, text = `${collection}/${key}`) =>
  h("a", { href: route("object", { collection, key }) }, text);

/** @type {() => HTMLElement} */
export const hiddenNote = () =>
  note("Some ids and values are hidden. They need ", h("code", {}, "http.data"), " and permission to read the whole collection.");

/**
 * The time since an event, by the clock of the node.
 * @type {(report: any, unixMs: number) => string}
 */
export const since = (report, unixMs) => duration(Math.max(report.unix_ms - unixMs, 0));

/**
 * A duration up to now, and the minute of its start by the clock of the browser, since that of a node may be wrong.
 * @type {(report: any, ms: number) => any[]}
 */
export const age = (report, ms) => [duration(ms), h("small", {}, ` since ${timestamp(report.received - ms).replace(/:\d\d$/, "")}`)];

/** @type {(cluster: any, report: any) => string[]} */
export const unreported = (cluster, report) => cluster.nodes.map(({ name }) => name).filter((name) => !report.nodes.includes(name));

/** @type {(cluster: any, report: any) => HTMLElement} */
export function missingNodes(cluster, report) {
  const names = unreported(cluster, report);
  const text = `This view may be incomplete. These nodes are absent, busy or run an earlier version: ${names.join(", ")}.`;
  return h("div", {}, names.length > 0 && h("p", { class: "notice warn", role: "status" }, text));
}
