// Line charts, whose values are read with a pointer, a finger or the arrow keys.

import { card, h, svg, update } from "./dom.js";

/**
 * @typedef {{name: string, tone: string, values: (number | null)[]}} Series Values are newest first.
 * @typedef {object} Plot
 * @property {string} title Unique within its view.
 * @property {{x: number, label: string, followsGap?: boolean}[]} points From left to right; `x` ranges from 0 to 100.
 * @property {(Series & {figure: number | null})[]} lines With a value for each point, and a figure for the legend.
 * @property {[number, number]} range The values at the bottom and at the top.
 * @property {[string, string]} ends The labels of the time axis.
 * @property {(value: number | null) => string} format
 */

/** How many points each key moves the cursor. */
const STEPS = { ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -10, PageUp: 10, Home: -Infinity, End: Infinity };

/**
 * The plots of the view by title. Live views are drawn again at each poll, so the elements have no state or listener.
 * @type {Map<string, Plot>}
 */
const plots = new Map();
/** @type {{title: string, x: number} | undefined} */
let cursor;

/** @type {(largest: number) => number} */
function ceiling(largest) {
  const power = 10 ** Math.floor(Math.log10(largest || 1));
  return [1, 2, 4, 6, 8, 10].find((step) => step * power >= largest) * power;
}

/** @type {(title: string, series: Series[], intervalMs: number, format: Plot["format"]) => HTMLElement} */
export function chart(title, series, intervalMs, format) {
  const top = ceiling(Math.max(0, ...series.flatMap(({ values }) => values)));
  const minutes = Math.max(Math.ceil((series[0].values.length * intervalMs) / 60e3), 1);
  const point = (_, age) => {
    const seconds = (age * intervalMs) / 1000;
    return { x: 100 - (100 * seconds) / (60 * minutes), label: age ? `${seconds} s ago` : "now" };
  };
  const points = series[0].values.map(point).reverse();
  const lines = series.map((line) => ({ ...line, figure: line.values[0], values: line.values.toReversed() }));
  return card(title, plot({ title, points, lines, range: [0, top], ends: [`${minutes} min ago`, "now"], format }));
}

/** @type {(model: Plot) => HTMLElement[]} */
export function plot(model) {
  const { title, lines, range: [low, high], ends, format } = model;
  plots.set(title, model);
  const entry = ({ name, tone, figure }) => h("li", { class: tone }, `${name} `, h("b", {}, format(figure)));
  const labels = (axis, texts) => h("div", { class: axis }, texts.map((text) => h("span", {}, text)));
  return [
    h("ul", { class: "legend" }, lines.map(entry)),
    h("div", { class: "chart" }, labels("y", [high, (high + low) / 2, low].map(format)), h("div", { class: "area" }, area(model)), labels("x", ends)),
  ];
}

/**
 * Returns the index of the point that is nearest to the cursor, or else of the newest one.
 * @type {(model: Plot) => number}
 */
function chosen({ title, points }) {
  const distances = points.map(({ x }) => Math.abs(x - (cursor?.title === title ? cursor.x : 100)));
  return distances.lastIndexOf(Math.min(...distances));
}

/** @type {(model: Plot) => import("./dom.js").Child[]} */
function area(model) {
  const { title, points, lines, range: [low, high], format } = model;
  const index = chosen(model);
  const marked = cursor?.title === title && points[index];
  const y = (value) => (low === high ? 50 : (100 * (high - value)) / (high - low));
  // A segment of no length shows a single value as a dot.
  const segment = (command, value, at) => (value == null ? "" : `${command}${points[at].x.toFixed(2)} ${y(value).toFixed(2)}h0`);
  const outline = (values) => values.map((value, at) => segment(values[at - 1] == null || points[at].followsGap ? "M" : "L", value, at)).join("");
  const drawing = svg(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": `${title} over time` },
    svg("path", { class: "rule", d: "M0 0H100M0 50H100M0 100H100" }),
    lines.map(({ tone, values }) => svg("path", { class: tone, d: outline(values) })).reverse(),
    marked && svg("path", { class: "cursor", d: `M${marked.x} 0V100` }),
    marked && lines.map(({ tone, values }) => svg("path", { class: `dot ${tone}`, d: segment("M", values[index], index) })).reverse(),
  );
  if (!points.length) return [drawing];
  const spoken = `${points[index].label}: ${lines.map(({ name, values }) => `${name} ${format(values[index])}`).join(", ")}`;
  const slider = { role: "slider", "aria-label": title, "aria-valuemax": points.length - 1, "aria-valuenow": index, "aria-valuetext": spoken };
  const entry = ({ name, tone, values }) => h("li", { class: tone }, `${name} `, h("b", {}, format(values[index])));
  // The content security policy forbids the attribute `style`, which `update` would copy.
  if (marked) document.body.style.setProperty("--cursor-inset", `${Math.min(marked.x, 100 - marked.x)}%`);
  const readout = marked && h("div", { class: marked.x > 50 ? "readout left" : "readout" }, h("b", {}, marked.label), h("ul", {}, lines.map(entry)));
  return [drawing, h("div", { class: "reader", tabindex: 0, ...slider }, readout)];
}

/**
 * Puts the cursor into a plot, or removes it if there is no `x`.
 * @type {(model: Plot, x?: number) => void}
 */
function moveCursor({ title }, x) {
  const changed = [title, cursor?.title];
  if (x !== undefined) cursor = { title, x };
  else if (cursor?.title === title) cursor = undefined;
  for (const { ariaLabel, parentElement } of document.querySelectorAll(".reader")) {
    if (changed.includes(ariaLabel) && plots.has(ariaLabel)) update(parentElement, area(plots.get(ariaLabel)));
  }
}

/** @type {(type: string, handle: (model: Plot, event: any) => void) => void} */
function listen(type, handle) {
  document.addEventListener(type, (event) => {
    const model = event.target.matches?.(".reader") && plots.get(event.target.ariaLabel);
    if (model) handle(model, event);
  });
}

for (const type of ["pointerdown", "pointermove"]) {
  listen(type, (model, { offsetX, target }) => moveCursor(model, (100 * offsetX) / target.clientWidth));
}
// A finger covers the values, so they stay until the chart loses the focus.
listen("pointerup", (_, { target }) => target.focus());
listen("pointerout", (model, { pointerType }) => pointerType !== "touch" && moveCursor(model));
listen("pointercancel", (model) => moveCursor(model));
listen("focusin", (model) => moveCursor(model, model.points[chosen(model)].x));
listen("focusout", (model) => moveCursor(model));
listen("keydown", (model, event) => {
  if (event.key === "Escape") moveCursor(model);
  if (!STEPS[event.key] || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  moveCursor(model, model.points[Math.min(Math.max(chosen(model) + STEPS[event.key], 0), model.points.length - 1)].x);
});
addEventListener("hashchange", () => {
  plots.clear();
  cursor = undefined;
});
