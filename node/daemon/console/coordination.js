// The locks and the work queues.

import { h, route } from "./dom.js";
import { failedItems } from "./failed.js";
import { count, counted, duration } from "./format.js";
import { capturesOf, ownName } from "./names.js";
import { age, hiddenNote, note, objectLink, section, since, unreported } from "./report.js";

/** @type {(cluster: any, collection: string) => (id: string) => string} */
const namer = (cluster, collection) => (id) => ownName(capturesOf(cluster, collection), id);

/** @type {(value: string) => HTMLElement} */
const caller = (value) => (value ? h("code", {}, value) : h("small", {}, "unnamed"));

/** @type {(report: any, times: any) => any} */
function heldFor(report, times) {
  if (!times) return "unknown";
  return times.is_exact ? age(report, times.held_ms) : `at least ${duration(times.held_ms)}`;
}

/** @type {(cluster: any, report: any) => HTMLElement} */
export function locks(cluster, report) {
  const all = Object.entries(report.collections).map(([name, { locks }]) => ({ name, shown: namer(cluster, name), ...locks }));
  const partial = all.filter((it) => it.is_partial).map(({ name }) => name);
  return section(
    "Locks",
    ["Lock", "Holder", "Next in line", "#Waiting", "#Token", "#Held for", "#Expires in"],
    all.flatMap((collection) => lockRows(collection, report)),
    partial.length || unreported(cluster, report).length ? "No lock was found." : "No lock is held.",
    partial.length > 0 && note(`Only the keys that expire next were searched in ${partial.join(", ")}, which may have more locks.`),
    all.some(({ held, named }) => held > 0 && named.length === 0) && hiddenNote(),
  );
}

/** @type {(collection: any, report: any) => any[][]} */
function lockRows({ name, shown, held, waiting, named }, report) {
  const rows = named.map((lock) => [
    objectLink(name, lock.object, `${name}/${shown(lock.object)}`),
    caller(lock.holder),
    [lock.waiters.map((waiter, index) => [index > 0 && ", ", caller(waiter)]), lock.waiting > lock.waiters.length && " …"],
    count(lock.waiting),
    String(lock.token),
    heldFor(report, lock.times),
    duration(lock.times?.left_ms ?? Math.max(lock.expires_unix_ms - report.unix_ms, 0)),
  ]);
  const others = `${counted(held - named.length, named.length ? "more lock" : "lock")} in ${name}`;
  const theirWaiters = named.reduce((left, lock) => left - lock.waiting, waiting);
  return held > named.length ? [...rows, [others, null, null, count(theirWaiters), null, null, null]] : rows;
}

/** @type {(cluster: any, report: any) => (HTMLElement | false)[]} */
export function queues(cluster, report) {
  const all = Object.entries(report.collections).flatMap(([name, { queue }]) => (queue.is_used ? [{ name, shown: namer(cluster, name), ...queue }] : []));
  const cells = ({ name, shown, ready, claimed, delayed, failed, oldest, oldest_unix_ms, is_partial }) => {
    const atLeast = (number) => `${is_partial ? "≥ " : ""}${count(number)}`;
    const href = route("browse", { collection: name, pattern: "*/claim.failed" });
    return [
      h("b", {}, name),
      oldest && objectLink(name, oldest, shown(oldest)),
      oldest_unix_ms && since(report, oldest_unix_ms),
      `${is_partial ? "≈ " : ""}${count(ready)}`,
      claimed > 0 ? claimsLink(name, atLeast(claimed)) : atLeast(claimed),
      atLeast(delayed),
      failed > 0 || is_partial ? h("a", { href, class: failed > 0 && "alarm", title: "List all failed items" }, atLeast(failed)) : "0",
    ];
  };
  return [
    section(
      "Work queues",
      ["Queue", "Oldest ready item", "#Age", "#Ready", "#Claimed", "#Delayed", "#Failed"],
      all.map(cells),
      "A collection appears here once a worker has claimed one of its objects.",
      all.some((it) => it.is_partial) && note("≈ and ≥ mark a queue that is too long to be examined completely."),
      all.some((it) => (it.oldest_unix_ms && !it.oldest) || (it.failed && !it.failures.length)) && hiddenNote(),
    ),
    // The claims change often, and would move the buttons below them.
    h("div", {}, failedItems(all, report)),
    all.length > 0 && claimedItems(all, report),
  ];
}

/** @type {(collection: string, text: string) => HTMLElement} */
const claimsLink = (collection, text) => h("a", { href: route("browse", { collection, pattern: "*/claim" }), title: "List all claims" }, text);

/** @type {(queues: any[], report: any) => HTMLElement} */
function claimedItems(queues, report) {
  const rows = queues.flatMap(({ name, shown, claimed, claims = [] }) => {
    const named = claims.map(({ object, worker, times }) => [
      objectLink(name, object, `${name}/${shown(object)}`),
      caller(worker),
      heldFor(report, times),
      duration(times.left_ms),
    ]);
    const others = `${counted(claimed - named.length, named.length ? "more item" : "item")} in ${name}`;
    return claimed > named.length ? [...named, [claimsLink(name, others), null, null, null]] : named;
  });
  return section("Claimed items", ["Item", "Worker", "#Claimed for", "#Expires in"], rows, "No worker holds an item.");
}
