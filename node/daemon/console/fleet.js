// The robots that sync with this cluster, or are mirrored into it.

import { badge, h } from "./dom.js";
import { count, counted, duration } from "./format.js";
import { capturesOf, ownName, ownStart } from "./names.js";
import { hiddenNote, note, section } from "./report.js";

const TONES = { connected: "good", overdue: "warn", silent: "warn" };
const HEADINGS = ["Robot", "Objects", "Kind", "Status", "#Last contact", "#Lag at most", "#Clock error", "#Refused", "#Conflicts"];
/** The table is drawn every second, so its size is limited. */
const MAX_ROWS = 1000;
/** A robot reports at least every 30 s. The node calls it silent only after three missed reports. */
const OVERDUE_MS = 35_000;

/** @type {(cluster: any, report: any) => any[]} */
export const fleet = (cluster, { robots }) => [
  h("h1", {}, "Fleet"),
  robots ? list(cluster, robots) : h("p", { class: "notice warn", role: "status" }, "The node that lists the robots is absent, busy or runs an earlier version, or the cluster has no majority."),
];

/** @type {(sync: any) => boolean} */
const needsAttention = ({ state, problem, refused }) => state === "silent" || problem !== null || refused > 0;

/** @type {(cluster: any, robots: any[]) => HTMLElement} */
function list(cluster, robots) {
  const syncs = robots.flatMap(({ id, name, syncs }) => syncs.map((sync) => ({ ...sync, id, name })));
  syncs.sort((a, b) => needsAttention(b) - needsAttention(a));
  return section(
    "Robots",
    HEADINGS,
    syncs.slice(0, MAX_ROWS).map((sync) => cells(capturesOf(cluster, sync.collection), sync)),
    "No robot has reported a sync or a mirror to this cluster.",
    robots.length > 0 && note(`${counted(robots.length, "robot")}. Remove a retired one with `, h("code", {}, "odgm fleet remove"), "."),
    syncs.length > MAX_ROWS && note(h("code", {}, "odgm fleet"), ` lists ${count(syncs.length - MAX_ROWS)} more syncs and mirrors.`),
    syncs.some(({ objects }) => objects === null) && hiddenNote(),
  );
}

/** @type {(captures: import("./names.js").Capture[] | undefined, sync: any) => any[]} */
function cells(captures, sync) {
  const line = (text) => h("small", { class: "line" }, text);
  const error = sync.clock_error_ms;
  const state = sync.state === "connected" && sync.last_contact_ms > OVERDUE_MS ? "overdue" : sync.state;
  return [
    [h("b", {}, sync.name), line(sync.id.slice(0, 8))],
    `${sync.collection}${sync.objects ? `/${ownStart(captures, sync.objects)}…` : ""}`,
    [`${sync.kind}, ${sync.direction}`, line(sync.version)],
    [badge(state, TONES[state] ?? ""), line(sync.problem), sync.refused_keys.length > 0 && line(`refused: ${sync.refused_keys.map((key) => ownName(captures, key)).join(", ")}`)],
    `${duration(sync.last_contact_ms)} ago`,
    sync.lag_ms === null ? "unknown" : duration(sync.lag_ms),
    Math.abs(error) < 1000 ? "0 s" : `${duration(Math.abs(error))} ${error < 0 ? "behind" : "ahead"}`,
    count(sync.refused),
    count(sync.conflicts),
  ];
}
