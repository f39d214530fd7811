// One key of a series: a chart of one of its numbers, and some of its samples.

import { json, records as readRecords, url } from "./api.js";
import { plot } from "./chart.js";
import { empty, failure, field, fill, h, table } from "./dom.js";
import { counted, isJson, preview, timestamp } from "./format.js";

/** The ranges to choose from, in seconds. */
const RANGES = { "10 minutes": 600, hour: 3600, day: 86400, week: 604800, "30 days": 2592000, year: 31536000 };
const [POINTS, SHOWN_SAMPLES, MAX_DEPTH, MAX_FIELDS] = [300, 10, 6, 100];
/** A line is interrupted where samples are this many times further apart than usual. */
const GAP = 3;

/** @typedef {import("./app.js").Context} Context */

/** @type {(context: Context) => Promise<boolean>} */
export async function isSeries({ session, collection, signal }) {
  const { capture = [] } = await json(url([session.root, "@meta", collection]), signal);
  return capture.some(({ series }) => series);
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
  const path = url([session.root, collection, "*", key], { _time: `[now(-${seconds}s)..]`, step: `${seconds / intervals}s` });
  return readRecords(of === undefined ? path : `${path}&of=${encodeURIComponent(of)}`, signal);
}

/** @type {(records: any[], title: string) => import("./dom.js").Child} */
function draw(records, title) {
  const points = records.map(({ time, value }) => ({ time: Date.parse(time), ...JSON.parse(value) })).filter(({ count }) => count);
  if (!points.length) return empty("The samples have no JSON number to draw.");
  const [first, last] = [points[0].time, points.at(-1).time];
  const [low, high] = [Math.min(...points.map(({ min }) => min)), Math.max(...points.map(({ max }) => max))];
  const distances = points.map(({ time }, at) => time - (points[at - 1]?.time ?? -Infinity));
  const usual = distances.slice(1).sort((one, other) => one - other)[(points.length - 2) >> 1] ?? 0;
  const scale = (value, from, to) => (from === to ? 50 : (100 * (value - from)) / (to - from)).toFixed(2);
  // The labels need more digits the closer they are.
  const size = Math.max(Math.abs(low), Math.abs(high));
  const maximumSignificantDigits = low === high ? 7 : Math.min(3 + Math.ceil(Math.log10(size / (high - low) || 1)), 15);
  const notation = size >= 1e15 ? "scientific" : size >= 1e6 ? "compact" : "standard";
  const format = (number) => number.toLocaleString("en-US", { maximumSignificantDigits, notation });
  const line = (name, tone, figure) => {
    const segment = (point, at) =>
      `${distances[at] > GAP * usual ? "M" : "L"}${scale(point.time, first, last)} ${scale(point[name], high, low)}h0`;
    return { name, tone, figure: format(figure), path: points.map(segment).join("") };
  };
  const samples = points.reduce((sum, { count }) => sum + count, 0);
  const mean = points.reduce((sum, point) => sum + (point.mean * point.count) / samples, 0);
  const drawn = [line("mean", "reads", mean), line("min", "lists", low), line("max", "writes", high)];
  return [plot(title, drawn, [high, (high + low) / 2, low].map(format), [first, last].map(timestamp)), empty(counted(samples, "sample"))];
}

/** @type {(context: Context, key: string) => HTMLElement[]} */
export function series(context, key) {
  const [place, number] = [h("div", { class: "series" }), h("select", { onchange: () => show() })];
  const range = h("select", { onchange: () => show() }, Object.keys(RANGES).map((name) => h("option", {}, name)));
  range.value = "day";
  let latest = 0;
  const content = async (seconds, chosen) => {
    const samples = (await read(context, key, seconds, SHOWN_SAMPLES)).reverse();
    if (!samples.length) return empty("This key has no sample in that range.");
    const fields = [...new Set(samples.flatMap(({ value }) => (isJson(value) ? pointers(JSON.parse(value)) : [])))];
    const of = fields.includes(chosen) ? chosen : (fields.find((pointer) => !pointer.includes("/header/stamp/")) ?? fields[0]);
    fill(number, fields.map((pointer) => Object.assign(h("option", {}, pointer || "the value"), { value: pointer })));
    number.value = of;
    const rows = samples.map((sample) => [timestamp(sample.time), h("code", { class: "preview" }, preview(sample))]);
    const records = fields.length ? await read(context, key, seconds, POINTS, of) : [];
    const skipped = records.reduce((sum, { value }) => sum + (JSON.parse(value).undecodable ?? 0), 0);
    const warning = skipped > 0 && failure(new Error(`The chart omits ${counted(skipped, "message")} that cannot be decoded.`));
    return [draw(records, of || "The value"), warning, table("Samples", ["Time", "Last sample of each tenth of the range"], rows)];
  };
  const show = async () => {
    const turn = ++latest;
    fill(place, empty("Loading…"));
    const shown = await content(RANGES[range.value], number.value).catch(failure);
    if (turn === latest) fill(place, shown);
  };
  show();
  return [h("div", { class: "controls" }, field("Last", range), field("Number", number)), place];
}
