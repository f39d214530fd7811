// Line charts.

import { card, h, svg } from "./dom.js";

/** @typedef {{name: string, tone: string, values: (number | null)[]}} Series Values are newest first. */

/** @type {(largest: number) => number} */
function ceiling(largest) {
  const power = 10 ** Math.floor(Math.log10(largest || 1));
  return [1, 2, 4, 6, 8, 10].find((step) => step * power >= largest) * power;
}

/** @type {(values: (number | null)[], step: number, top: number) => string} */
function outline(values, step, top) {
  const point = (value, age) => {
    if (value === null) return "";
    const position = `${(100 - age * step).toFixed(2)} ${(100 - (100 * value) / top).toFixed(2)}`;
    // A segment of no length shows a single value as a dot.
    return (values[age - 1] ?? null) === null ? `M${position}h0` : `L${position}`;
  };
  return values.map(point).join("");
}

/** @type {(title: string, series: Series[], intervalMs: number, format: (value: number | null) => string) => HTMLElement} */
export function chart(title, series, intervalMs, format) {
  const top = ceiling(Math.max(0, ...series.flatMap(({ values }) => values)));
  const minutes = Math.max(Math.ceil((series[0].values.length * intervalMs) / 60e3), 1);
  const step = (100 * intervalMs) / (minutes * 60e3);
  const lines = series.map(({ name, tone, values }) => ({ name, tone, figure: format(values[0]), path: outline(values, step, top) }));
  return card(title, plot(title, lines, [top, top / 2, 0].map(format), [`${minutes} min ago`, "now"]));
}

/**
 * Draws paths whose coordinates range from 0 to 100, with a legend and the labels of both axes.
 * @type {(title: string, lines: {name: string, tone: string, figure: string, path: string}[], y: string[], x: string[]) => HTMLElement[]}
 */
export function plot(title, lines, y, x) {
  const entry = ({ name, tone, figure }) => h("li", { class: tone }, `${name} `, h("b", {}, figure));
  const drawing = svg(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": `${title} over time` },
    svg("path", { class: "rule", d: "M0 0H100M0 50H100M0 100H100" }),
    lines.map(({ tone, path }) => svg("path", { class: tone, d: path })).reverse(),
  );
  const labels = (axis, texts) => h("div", { class: axis }, texts.map((text) => h("span", {}, text)));
  return [h("ul", { class: "legend" }, lines.map(entry)), h("div", { class: "chart" }, labels("y", y), drawing, labels("x", x))];
}
