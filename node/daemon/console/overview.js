// The first view: the health of the cluster, its requests and its nodes.

import { chart } from "./chart.js";
import { badge, card, empty, h, meter, table } from "./dom.js";
import { bytes, compact, count, counted, duration, milliseconds } from "./format.js";

const HEADLINES = {
  healthy: ["good", "The cluster is healthy"],
  degraded: ["warn", "The cluster is degraded"],
  unavailable: ["bad", "Some requests cannot be served"],
};

/** @type {(cluster: any) => HTMLElement[]} */
export const overview = (cluster) => [health(cluster), totals(cluster), charts(cluster), nodes(cluster.nodes)];

/** @type {(cluster: any) => HTMLElement} */
function health({ state, problems, node, cluster, nodes, tolerated_failures }) {
  const [tone, headline] = HEADLINES[state];
  const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));
  const item = ({ message, remedy }) => h("li", {}, h("b", {}, message), h("span", {}, withCode(remedy)));
  return h(
    "section",
    { class: `health ${tone}`, role: "status" },
    h("h1", {}, headline),
    h("p", {}, `${cluster.name}, with ${counted(nodes.length, "node")}, as seen from ${node}`),
    h("p", {}, `It tolerates ${counted(tolerated_failures ?? 0, "failure")} of a node.`),
    problems.length > 0 && h("ul", {}, problems.map(item)),
  );
}

/** @type {(cluster: any) => HTMLElement} */
function totals({ nodes, collections }) {
  const shards = collections.flatMap(({ shards }) => shards);
  const sum = (field) =>
    collections.some((it) => it[field] === null) ? null : collections.reduce((total, it) => total + it[field], 0);
  const share = (all, isGood) => [count(all.filter(isGood).length), h("small", {}, ` of ${count(all.length)}`)];
  const tile = ([name, value]) => h("div", { class: "card" }, h("dt", {}, name), h("dd", {}, value));
  const tiles = [
    ["Nodes present", share(nodes, ({ state }) => state !== "absent")],
    ["Partitions served", share(shards, ({ serving }) => serving)],
    ["Objects", count(sum("objects"))],
    ["Data", bytes(sum("bytes"))],
  ];
  return h("dl", { class: "tiles" }, tiles.map(tile));
}

/** @type {(cluster: any) => HTMLElement} */
function charts({ traffic, interval_ms, collections }) {
  const series = (field) =>
    ["reads", "writes", "lists"].map((name) => ({ name, tone: name, values: traffic.map((it) => it[name][field]) }));
  const rate = (name, tone) => ({ name, tone, values: traffic.map((it) => it[`${name}_per_second`]) });
  const captures = collections.some(({ capture }) => capture?.length);
  return h(
    "div",
    { class: captures ? "charts pairs" : "charts" },
    chart("Requests per second", [...series("per_second"), rate("failed", "bad"), rate("refused", "warn")], interval_ms, compact),
    captures && chart("Samples per second", [rate("captured", "good"), rate("dropped", "bad")], interval_ms, compact),
    chart("Median latency", series("p50_ms"), interval_ms, milliseconds),
    chart("99th percentile latency", series("p99_ms"), interval_ms, milliseconds),
  );
}

/** @type {(nodes: any[]) => HTMLElement} */
function nodes(nodes) {
  const headings = ["Node", "State", "#Serving", "#Replicas", "#Sessions", "#Memory", "#Disk", "#Round trip", "#Uptime", "Version"];
  const cells = ({ name, zone, state, problems, serving, replicas, resources, round_trip_ms, version }) => {
    const { sessions, memory_bytes, disk_free_bytes: free, disk_total_bytes: total, uptime_ms } = resources ?? {};
    const tone = state === "absent" ? "bad" : state === "present" && problems.length === 0 ? "good" : "warn";
    return [
      [h("b", {}, name), zone && h("small", {}, ` ${zone}`)],
      badge(state, tone),
      count(serving),
      count(replicas),
      count(sessions),
      bytes(memory_bytes),
      h("span", {}, total > 0 && meter("Disk used", total - free, total), free != null ? `${bytes(free)} free` : bytes(free)),
      milliseconds(round_trip_ms),
      duration(uptime_ms),
      version,
    ];
  };
  return card("Nodes", nodes.length ? table("Nodes", headings, nodes.map(cells)) : empty("This node has not joined a cluster."));
}
