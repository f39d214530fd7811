// The locks and the work queues.

import { h, route } from "./dom.js";
import { count, counted, duration } from "./format.js";
import { hiddenNote, note, objectLink, section, since } from "./report.js";

/** @type {(value: string) => HTMLElement} */
const caller = (value) => (value ? h("code", {}, value) : h("small", {}, "unnamed"));

/** @type {(report: any) => HTMLElement} */
export function locks(report) {
  const all = Object.entries(report.collections).map(([name, { locks }]) => ({ name, ...locks }));
  const partial = all.filter((it) => it.is_partial).map(({ name }) => name);
  return section(
    "Locks",
    ["Lock", "Holder", "Next in line", "#Waiting", "#Token", "#Expires in"],
    all.flatMap((collection) => lockRows(collection, report.unix_ms)),
    partial.length ? "No lock was found." : "No lock is held.",
    partial.length > 0 && note(`Only the keys that expire next were searched in ${partial.join(", ")}, which may have more locks.`),
    all.some(({ held, named }) => held > 0 && named.length === 0) && hiddenNote(),
  );
}

/** @type {(collection: any, now: number) => any[][]} */
function lockRows({ name, held, waiting, named }, now) {
  const rows = named.map((lock) => [
    objectLink(name, lock.object),
    caller(lock.holder),
    [lock.waiters.map((waiter, index) => [index > 0 && ", ", caller(waiter)]), lock.waiting > lock.waiters.length && " …"],
    count(lock.waiting),
    String(lock.token),
    duration(Math.max(lock.expires_unix_ms - now, 0)),
  ]);
  const others = `${counted(held - named.length, named.length ? "more lock" : "lock")} in ${name}`;
  const theirWaiters = named.reduce((left, lock) => left - lock.waiting, waiting);
  return held > named.length ? [...rows, [others, null, null, count(theirWaiters), null, null]] : rows;
}

/** @type {(report: any) => (HTMLElement | false)[]} */
export function queues(report) {
  const all = Object.entries(report.collections).flatMap(([name, { queue }]) => (queue.is_used ? [{ name, ...queue }] : []));
  const cells = ({ name, ready, claimed, delayed, failed, oldest, oldest_unix_ms, is_partial }) => {
    const atLeast = (number) => `${is_partial ? "≥ " : ""}${count(number)}`;
    const href = route("browse", { collection: name, pattern: "*/claim.failed" });
    return [
      h("b", {}, name),
      oldest && objectLink(name, oldest, oldest),
      oldest_unix_ms && since(report, oldest_unix_ms),
      `${is_partial ? "≈ " : ""}${count(ready)}`,
      atLeast(claimed),
      atLeast(delayed),
      failed > 0 || is_partial ? h("a", { href, class: failed > 0 && "alarm", title: "List all failed items" }, atLeast(failed)) : "0",
    ];
  };
  const failures = all.flatMap(({ name, failures }) =>
    failures.map(([id, { attempts, reason }]) => [objectLink(name, `${id}/claim.failed`, `${name}/${id}`), reason, count(attempts)]),
  );
  const putBack = note("To put an item back, open it and delete its entry ", h("code", {}, "claim.failed"), ".");
  return [
    section(
      "Work queues",
      ["Queue", "Oldest ready item", "#Age", "#Ready", "#Claimed", "#Delayed", "#Failed"],
      all.map(cells),
      "A collection appears here once a worker has claimed one of its objects.",
      all.some((it) => it.is_partial) && note("≈ and ≥ mark a queue that is too long to be examined completely."),
      all.some((it) => (it.oldest_unix_ms && !it.oldest) || (it.failed && !it.failures.length)) && hiddenNote(),
    ),
    failures.length > 0 && section("Failed items", ["Item", "Reason", "#Attempts"], failures, "", putBack),
  ];
}
