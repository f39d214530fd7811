// A line chart of the last minutes.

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
  const entry = ({ name, tone, values }) => h("li", { class: tone }, `${name} `, h("b", {}, format(values[0])));
  const line = ({ tone, values }) => svg("path", { class: tone, d: outline(values, step, top) });
  const plot = svg(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": `${title} over time` },
    svg("path", { class: "rule", d: "M0 0H100M0 50H100M0 100H100" }),
    series.map(line).reverse(),
  );
  const labels = (axis, texts) => h("div", { class: axis }, texts.map((text) => h("span", {}, text)));
  return card(
    title,
    h("ul", { class: "legend" }, series.map(entry)),
    h("div", { class: "chart" }, labels("y", [top, top / 2, 0].map(format)), plot, labels("x", [`${minutes} min ago`, "now"])),
  );
}
