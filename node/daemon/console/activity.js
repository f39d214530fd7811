// The timeline of the cluster, and its slow requests.

import { badge, card, h, route } from "./dom.js";
import { duration, milliseconds, timestamp } from "./format.js";
import { capturesOf, ownName } from "./names.js";
import { hiddenNote, missingNodes, note, section } from "./report.js";

/** The length of a list until the visitor asks for all of it. */
const SHOWN = 15;
const TONES = { problem: "bad", resolved: "good" };

/** The time of each slow request, as it was first computed. */
let times = new Map();

/**
 * The nodes report their ages at slightly different moments, which would reorder the rows at each poll.
 * @type {(report: any) => any[]}
 */
function inSteadyOrder({ slow, unix_ms }) {
  const id = ({ node, path, phases_us }) => `${node} ${phases_us} ${path}`;
  times = new Map(slow.map((request) => [id(request), times.get(id(request)) ?? unix_ms - request.age_ms]));
  return slow.toSorted((a, b) => times.get(id(b)) - times.get(id(a)) || id(a).localeCompare(id(b)));
}

/** @type {(cluster: any, report: any, query: URLSearchParams) => HTMLElement[]} */
export function activity(cluster, report, query) {
  const lists = { events: report.events, slow: inSteadyOrder(report) };
  const shorten = (name) =>
    query.get("all") === name || lists[name].length <= SHOWN
      ? [lists[name], null]
      : [lists[name].slice(0, SHOWN), note(h("a", { href: route("activity", { all: name }) }, `Show all ${lists[name].length}`))];
  return [h("h1", {}, "Activity"), missingNodes(cluster, report), timeline(report, ...shorten("events")), slow(cluster, report, ...shorten("slow"))];
}

/** @type {(report: any, events: any[], more: HTMLElement | null) => HTMLElement} */
function timeline({ unix_ms }, events, more) {
  const item = ({ age_ms, kind, message, seen_by }) =>
    h(
      "li",
      {},
      h("time", { datetime: new Date(unix_ms - age_ms).toISOString() }, timestamp(unix_ms - age_ms)),
      h("span", {}, badge(kind, TONES[kind] ?? "")),
      h("p", {}, message),
      h("small", {}, `seen by ${seen_by.join(", ")}`),
    );
  return card("Timeline", h("ul", { class: "timeline", "aria-label": "Timeline" }, events.map(item)), more);
}

/** @type {(cluster: any, report: any, requests: any[], more: HTMLElement | null) => HTMLElement} */
function slow(cluster, { slow_ms }, requests, more) {
  // The key follows the partition.
  const named = (collection, path) => path?.replace(/^([^/]+)\/([^*]+)$/, (_, partition, key) => `${partition}/${ownName(capturesOf(cluster, collection), key)}`);
  const cells = ({ node, age_ms, kind, collection, path, phases_us }) => [
    h("code", {}, `${collection}/${named(collection, path) ?? "…"}`),
    kind,
    node,
    duration(age_ms),
    milliseconds(phases_us.reduce((sum, us) => sum + us) / 1000),
    ...phases_us.map((us) => h(us === Math.max(...phases_us) ? "b" : "span", {}, milliseconds(us / 1000))),
  ];
  return section(
    "Slow requests",
    ["Request", "Kind", "Node", "#Age", "#Total", "#Queued", "#Syncing", "#Replicating", "#Applying"],
    requests.map(cells),
    `No request took longer than ${milliseconds(slow_ms)}.`,
    more,
    requests.some(({ path }) => path === null) && hiddenNote(),
  );
}
