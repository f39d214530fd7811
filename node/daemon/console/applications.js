// What applications do in the cluster: refused writes, locks, queues, captures, mirrors and backups.

import { locks, queues } from "./coordination.js";
import { badge, h } from "./dom.js";
import { compact, count, duration, timestamp } from "./format.js";
import { capturesOf, ownStart } from "./names.js";
import { hiddenNote, missingNodes, note, section, since, unreported } from "./report.js";

const MIRROR_TONES = { following: "good", waiting: "warn", silent: "warn" };

/** @type {(cluster: any, report: any) => any[]} */
export const applications = (cluster, report) => [
  h("h1", {}, "Applications"),
  missingNodes(cluster, report),
  h("div", {}, refusals(cluster, report)),
  locks(cluster, report),
  h("div", {}, queues(cluster, report)),
  captures(cluster, report),
  mirrors(cluster, report),
  backups(cluster, report),
];

/** @type {(counts: Record<string, number> | undefined) => HTMLElement[]} */
const reasons = (counts) =>
  Object.entries(counts ?? {}).map(([reason, number]) => badge(`${reason.replaceAll("_", " ")}: ${count(number)}`, "bad"));

/** @type {(cluster: any, report: any) => HTMLElement | false} */
function refusals({ collections }, { writes }) {
  const rows = collections.map(({ name }) => [h("b", {}, name), reasons(writes[name]?.refused)]).filter(([, all]) => all.length);
  return rows.length > 0 && section("Refused writes", ["Collection", "#In the last minute"], rows, "");
}

/** @type {(cluster: any, report: any) => HTMLElement} */
function captures({ collections }, { writes, captured_within_ms }) {
  const cells = ({ name, capture }) => {
    const dropped = reasons(writes[name]?.dropped);
    return [
      h("b", {}, name),
      h("code", {}, capture.map(({ keys }) => keys).join(", ")),
      compact(((writes[name]?.captured ?? 0) * 1000) / captured_within_ms),
      dropped.length ? dropped : "0",
    ];
  };
  const headings = ["Collection", "Keys", "#Stored per second", "#Dropped in the last minute"];
  return section("Captures", headings, collections.filter(({ capture }) => capture?.length).map(cells), "No collection captures keys.");
}

/** @type {(cluster: any, report: any) => HTMLElement} */
function mirrors(cluster, report) {
  const { mirrors, unlisted_mirrors } = report;
  const label = ({ collection, objects }) => `${collection}${objects ? `/${ownStart(capturesOf(cluster, collection), objects)}…` : ""}`;
  const detail = ({ problem, age_ms }) => problem ?? (age_ms > 0 && `reported ${duration(age_ms)} ago`);
  const cells = (mirror) => [
    h("b", {}, label(mirror)),
    mirror.is_sync ? "sync" : "mirror",
    mirror.peer && h("code", {}, mirror.peer),
    [badge(mirror.state, MIRROR_TONES[mirror.state] ?? ""), h("small", { class: "line" }, detail(mirror))],
    mirror.lag_ms === null ? "unknown" : duration(mirror.lag_ms),
    count(mirror.changes_behind),
  ];
  return section(
    "Mirrors and syncs",
    ["Objects", "Kind", "Other side", "Status", "#Lag at most", "#Changes behind"],
    mirrors.toSorted((a, b) => label(a).localeCompare(label(b))).map(cells),
    unreported(cluster, report).length ? "No mirror or sync was found." : "No mirror writes to this cluster, and no sync or mirror runs on it.",
    unlisted_mirrors > 0 && note(`${count(unlisted_mirrors)} more have less lag.`),
    mirrors.some(({ peer }) => peer === null) && hiddenNote(),
  );
}

/** @type {(cluster: any, report: any) => HTMLElement} */
function backups({ collections }, report) {
  const cells = ({ name, backup }) => [h("b", {}, name), timestamp(backup.unix_ms), since(report, backup.unix_ms), count(backup.objects)];
  const rows = collections.filter(({ backup }) => backup).map(cells);
  const others = collections.filter(({ backup }) => !backup).map(({ name }) => name);
  return section(
    "Last backups",
    ["Collection", "Completed", "#Age", "#Objects"],
    rows,
    ["No backup is recorded. Take one with ", h("code", {}, "odgm backup FILE"), "."],
    rows.length > 0 && others.length > 0 && note(`No backup is recorded of ${others.join(", ")}.`),
  );
}
