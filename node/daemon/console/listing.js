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
  for (const record of await read(context, search, partition, { end: 1, skip_chunks: 1, preview: PREVIEW_BYTES, ...parameters })) {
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

/** @type {(a: Run, b: Run) => number} */
const byFirstId = (a, b) => (a.keys[0].order < b.keys[0].order ? -1 : 1);

/**
 * Yields the matching keys, and requests them only as they are needed.
 * @type {(context: Context, search: Search) => AsyncGenerator<any>}
 */
export async function* ordered(context, search) {
  const limit = Math.min(Math.ceil((2 * PAGE) / search.partitions), PAGE) + 1;
  // Most of many partitions have no key on a page. Their first ids tell which ones to read.
  const hasMany = search.partitions > 3 * PAGE;
  const first = await readRuns(context, search, "*", hasMany ? { limit: 1, keys: 1, preview: undefined } : { limit });
  const unread = hasMany ? first.filter(({ keys }) => keys.length).sort(byFirstId) : [];
  /** @type {(run: Run, parameters: object) => Promise<Run>} */
  const readPage = async ({ end }, parameters) => {
    const [page] = await readRuns(context, search, end.partition, parameters);
    if (page.end.partitions !== end.partitions) throw new Error("The collection was repartitioned. Search again.");
    return page;
  };
  let [runs, position] = [hasMany ? [] : first, ""];
  for (;;) {
    for (const run of runs) {
      while (!run.keys.length && run.end.next) Object.assign(run, await readPage(run, { limit: PAGE, cursor: run.end.next }));
    }
    runs = runs.filter(({ keys }) => keys.length).sort(byFirstId);
    if (unread.length && (!runs.length || byFirstId(unread[0], runs[0]) < 0)) {
      runs.push(...(await Promise.all(unread.splice(0, PAGE + 1).map((run) => readPage(run, { limit })))));
      continue;
    }
    if (!runs.length) return;
    const key = runs[0].keys.shift();
    // Such a key was created after the list had begun.
    if (key.order < position) continue;
    position = key.order;
    yield key;
  }
}

/** @type {(context: Context, search: Search) => Promise<{count: number, isExact: boolean}>} */
export async function total(context, search) {
  const hasCounters = ["*", "**"].includes(search.pattern) && !search.where && !search.captured;
  const ends = await read(context, search, "*", { count: 1, limit: hasCounters ? undefined : Math.ceil(COUNTED / search.partitions) });
  return { count: ends.reduce((sum, { count }) => sum + count, 0), isExact: !ends.some(({ next }) => next) };
}
