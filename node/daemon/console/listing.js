// The keys of all partitions in id order, and their total.

import { records, url } from "./api.js";
import { PREVIEW_BYTES } from "./format.js";

export const PAGE = 50;
/** A count that needs a scan stops after about this many keys. */
const COUNTED = 100_000;

/**
 * @typedef {import("./app.js").Context} Context
 * @typedef {{pattern: string, partitions: number, where?: string, captured?: string}} Search
 * @typedef {{keys: any[], end: any}} Run The keys of one partition that have arrived and are not shown yet.
 */

/** @type {(context: Context, search: Search, partition: number | "*", parameters: object) => Promise<any[]>} */
function read({ session, collection, signal }, { pattern, where, captured }, partition, parameters) {
  // With a timeout, the node ends the page of a long scan early instead of failing.
  const timeout = where && "10s";
  return records(url([session.root, collection, partition, pattern], { where, captured, timeout, cons: "local", ...parameters }), signal);
}

/** @type {(context: Context, search: Search, partition: number | "*", parameters: object) => Promise<Run[]>} */
async function readRuns(context, search, partition, parameters) {
  const [runs, keys] = [[], []];
  for (const record of await read(context, search, partition, { ...parameters, end: 1, preview: PREVIEW_BYTES })) {
    if (record.code) runs.push({ keys: keys.splice(0), end: record });
    else keys.push({ ...record, order: sortable(record.object) });
  }
  return runs;
}

/**
 * The nodes compare ids by their UTF-8 bytes, and JavaScript compares UTF-16.
 * @type {(id: string) => string}
 */
const sortable = (id) => String.fromCharCode(...new TextEncoder().encode(id));

/**
 * Yields the matching keys, and requests them only as they are needed.
 * @type {(context: Context, search: Search) => AsyncGenerator<any>}
 */
export async function* ordered(context, search) {
  let runs = await readRuns(context, search, "*", { limit: Math.min(Math.ceil((2 * PAGE) / search.partitions), PAGE) + 1 });
  for (;;) {
    for (const run of runs) {
      while (!run.keys.length && run.end.next) {
        const [next] = await readRuns(context, search, run.end.partition, { limit: PAGE, cursor: run.end.next });
        if (next.end.partitions !== run.end.partitions) throw new Error("The collection was repartitioned. Search again.");
        Object.assign(run, next);
      }
    }
    runs = runs.filter(({ keys }) => keys.length);
    if (!runs.length) return;
    yield runs.reduce((least, run) => (run.keys[0].order < least.keys[0].order ? run : least)).keys.shift();
  }
}

/** @type {(context: Context, search: Search) => Promise<{count: number, isExact: boolean}>} */
export async function total(context, search) {
  const hasCounters = ["*", "**"].includes(search.pattern) && !search.where && !search.captured;
  const ends = await read(context, search, "*", { count: 1, limit: hasCounters ? undefined : Math.ceil(COUNTED / search.partitions) });
  return { count: ends.reduce((sum, { count }) => sum + count, 0), isExact: !ends.some(({ next }) => next) };
}
