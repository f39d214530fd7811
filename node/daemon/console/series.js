// One key of a series: a chart of one of its numbers, and some of its samples.

import { records as readRecords, request, url } from "./api.js";
import { plot } from "./chart.js";
import { empty, failure, field, fill, h, table } from "./dom.js";
import { counted, isJson, PREVIEW_BYTES, preview, timestamp } from "./format.js";

/** The ranges to choose from, in seconds. */
const RANGES = {
  minute: 60,
  "3 minutes": 180,
  "10 minutes": 600,
  "30 minutes": 1800,
  hour: 3600,
  "3 hours": 10800,
  "8 hours": 28800,
  day: 86400,
  week: 604800,
  "30 days": 2592000,
  year: 31536000,
};
const [POINTS, SHOWN_SAMPLES, MAX_DEPTH, MAX_FIELDS] = [300, 10, 6, 100];
/** A line is interrupted where samples are this many times further apart than usual. */
const GAP = 3;

/** @typedef {import("./app.js").Context} Context */

/**
 * Returns the end of the node's current second. The node selects the samples, and the browser's clock may differ.
 * @type {(context: Context) => Promise<number>}
 */
async function nodeTime({ signal }) {
  const { headers } = await request("console/session", { method: "HEAD", signal });
  return Date.parse(headers.get("Date")) + 999 || Date.now();
}

/**
 * Returns the JSON pointers of the numbers in a value.
 * @type {(value: any, depth?: number) => string[]}
 */
function pointers(value, depth = 0) {
  if (typeof value === "number") return [""];
  if (typeof value !== "object" || value === null || depth === MAX_DEPTH) return [];
  const below = ([name, member]) =>
    pointers(member, depth + 1).map((rest) => `/${name.replaceAll("~", "~0").replaceAll("/", "~1")}${rest}`);
  return Object.entries(value).flatMap(below).slice(0, MAX_FIELDS);
}

/** @type {(context: Context, key: string, seconds: number, intervals: number, of?: string) => Promise<any[]>} */
function read({ session, collection, signal }, key, seconds, intervals, of) {
  const path = url([session.root, collection, "*", key], { _time: `[now(-${seconds}s)..]`, step: `${(1000 * seconds) / intervals}ms` });
  return readRecords(of === undefined ? path : `${path}&of=${encodeURIComponent(of)}`, signal);
}

/** @type {(context: Context, key: string, parameters: object) => Promise<any | undefined>} */
async function oneSample({ session, collection, signal }, key, parameters) {
  return (await readRecords(url([session.root, collection, "*", key], { _time: "[..]", ...parameters }), signal))[0];
}

/** @type {(context: Context, key: string) => Promise<any | undefined>} */
const oldestSample = (context, key) => oneSample(context, key, { keys: 1, limit: 1 });

/** @type {(context: Context, key: string) => Promise<any | undefined>} */
export const newestSample = (context, key) => oneSample(context, key, { last: 1, preview: PREVIEW_BYTES });

/** @type {(context: Context, key: string) => Promise<boolean>} */
export const hasSamples = async (context, key) => (await oldestSample(context, key)) !== undefined;

/**
 * Returns the shortest range with all samples. It exceeds a day only to reach the newest one.
 * @type {(context: Context, key: string) => Promise<string>}
 */
async function fittingRange(context, key) {
  const [now, ...ends] = await Promise.all([nodeTime(context), oldestSample(context, key), newestSample(context, key)]);
  const [oldest, newest] = ends.map((sample) => (now - Date.parse(sample?.time)) / 1000);
  const wanted = Math.max(Math.min(oldest, RANGES.day), newest);
  return Object.keys(RANGES).find((name) => RANGES[name] >= wanted) ?? "day";
}

/** @type {(records: any[], title: string, start: number, end: number) => import("./dom.js").Child} */
function draw(records, title, start, end) {
  const all = records.map(({ time, value }) => ({ time: Date.parse(time), ...JSON.parse(value) })).filter(({ count }) => count);
  const points = all.filter(({ time }) => time <= end);
  const omitted = points.length < all.length && empty("The chart omits samples whose time is ahead of the node's clock.");
  if (!points.length) return omitted || empty("The samples have no JSON number to draw.");
  const [low, high] = [Math.min(...points.map(({ min }) => min)), Math.max(...points.map(({ max }) => max))];
  const distances = points.map(({ time }, at) => time - (points[at - 1]?.time ?? -Infinity));
  const usual = distances.slice(1).sort((one, other) => one - other)[(points.length - 2) >> 1] ?? 0;
  // The labels need more digits the closer they are.
  const size = Math.max(Math.abs(low), Math.abs(high));
  const maximumSignificantDigits = low === high ? 7 : Math.min(3 + Math.ceil(Math.log10(size / (high - low) || 1)), 15);
  const notation = size >= 1e15 ? "scientific" : size >= 1e6 ? "compact" : "standard";
  const format = (number) => number.toLocaleString("en-US", { maximumSignificantDigits, notation });
  const line = (name, tone, figure) => ({ name, tone, figure, values: points.map((point) => point[name]) });
  // The first interval may begin before the range.
  const place = ({ time }, at) => ({ x: Math.max((100 * (time - start)) / (end - start), 0), label: timestamp(time), followsGap: distances[at] > GAP * usual });
  const samples = points.reduce((sum, { count }) => sum + count, 0);
  const mean = points.reduce((sum, point) => sum + (point.mean * point.count) / samples, 0);
  const lines = [line("mean", "reads", mean), line("min", "lists", low), line("max", "writes", high)];
  const drawing = plot({ title, points: points.map(place), lines, range: [low, high], ends: [start, end].map(timestamp), format });
  return [drawing, empty(counted(samples, "sample")), omitted];
}

/** @type {(context: Context, key: string) => HTMLElement[]} */
export function series(context, key) {
  const [place, number] = [h("div", { class: "series" }), h("select", { onchange: () => show() })];
  const range = h("select", { onchange: () => show() }, Object.keys(RANGES).map((name) => h("option", {}, name)));
  range.value = "day";
  let loading;
  const content = async (seconds, chosen, current) => {
    const samples = (await read(current, key, seconds, SHOWN_SAMPLES)).reverse();
    if (!samples.length) return empty("This key has no sample in that range.");
    const fields = [...new Set(samples.flatMap(({ value }) => (isJson(value) ? pointers(JSON.parse(value)) : [])))];
    const of = fields.includes(chosen) ? chosen : (fields.find((pointer) => !pointer.includes("/header/stamp/")) ?? fields[0]);
    fill(number, fields.map((pointer) => Object.assign(h("option", {}, pointer || "the value"), { value: pointer })));
    number.value = of;
    const rows = samples.map((sample) => [timestamp(sample.time), h("code", { class: "preview" }, preview(sample))]);
    const records = fields.length ? await read(current, key, seconds, POINTS, of) : [];
    const skipped = records.reduce((sum, { value }) => sum + (JSON.parse(value).undecodable ?? 0), 0);
    const warning = skipped > 0 && failure(new Error(`The chart omits ${counted(skipped, "message")} that cannot be decoded.`));
    const end = await nodeTime(current);
    const chart = draw(records, of || "The value", end - 1000 * seconds, end);
    return [chart, warning, table("Samples", ["Time", "Last sample of each tenth of the range"], rows)];
  };
  const show = async () => {
    loading?.abort();
    loading = new AbortController();
    const signal = AbortSignal.any([context.signal, loading.signal]);
    fill(place, empty("Loading…"));
    const shown = await content(RANGES[range.value], number.value, { ...context, signal }).catch(failure);
    if (!signal.aborted) fill(place, shown);
  };
  fill(place, empty("Loading…"));
  const begin = (name) => {
    // The user may have chosen a range meanwhile.
    if (loading) return;
    range.value = name;
    show();
  };
  fittingRange(context, key).then(begin, () => begin("day"));
  return [h("div", { class: "controls" }, field("Last", range), field("Number", number)), place];
}
