// The map of partitions on nodes: one column for each partition, and one row for each node.

import { card, empty, h, route } from "./dom.js";
import { bytes, count, counted } from "./format.js";

/** Partitions per block of the map. Blocks wrap, so the map fits any width. */
const BLOCK = 16;
/** A busy partition has up to this many log entries in flight. */
const NORMAL_LAG = 256;
const ROLES = ["leader", "follower", "lagging", "joining", "leaving", "absent"];

/** @type {(replica: {role: string, lag: number | null}) => string} */
const roleOf = ({ role, lag }) => (role === "follower" && lag > NORMAL_LAG ? "lagging" : role);

/** @type {(cluster: any, query: URLSearchParams) => HTMLElement[]} */
export function partitions({ collections, nodes }, query) {
  const entry = (role) => h("li", {}, h("span", { class: `cell ${role}` }), role);
  const names = nodes.map(({ name }) => name);
  return [
    h("div", { class: "heading" }, h("h1", {}, "Partitions"), h("ul", { class: "roles" }, ROLES.map(entry))),
    collections.length ? collections.map((it) => map(it, names, query)) : card(null, empty("There are no collections.")),
  ];
}

/** @type {(collection: any, nodes: string[], query: URLSearchParams) => HTMLElement} */
function map({ name, replication, shards }, nodes, query) {
  const numbered = shards.map((shard, number) => ({ ...shard, number }));
  const isUnusual = ({ serving, replicas }) => !serving || Object.values(replicas).some((it) => ROLES.indexOf(roleOf(it)) > 1);
  const unusual = numbered.filter(isUnusual);
  const showsAll = shards.length <= BLOCK || query.get("collection") === name;
  const listed = showsAll ? numbered : unusual.slice(0, BLOCK);
  const blocks = Array.from({ length: Math.ceil(shards.length / BLOCK) }, (_, index) =>
    block(numbered.slice(index * BLOCK, (index + 1) * BLOCK), nodes),
  );
  const note = unusual.length ? `${count(unusual.length)} need attention` : "all replicas in place";
  return card(
    [name, h("small", {}, ` ${replication}, ${counted(shards.length, "partition")}, ${note}`)],
    h("div", { class: "map", "aria-hidden": "true" }, blocks),
    listed.length > 0 && h("ul", { class: "shards" }, listed.map((shard) => h("li", {}, describe(shard)))),
    !showsAll && h("p", {}, h("a", { href: route("partitions", { collection: name }) }, "List all partitions")),
  );
}

/** @type {(shards: any[], nodes: string[]) => HTMLElement} */
function block(shards, nodes) {
  const line = (label, cells) => h("div", {}, h("span", { class: "label", title: label }, label), cells);
  const cell = (node, { number, replicas }) => {
    const replica = Object.hasOwn(replicas, node) ? replicas[node] : null;
    const title = replica && `Partition ${number} on ${node}: ${state(replica)}`;
    return h("span", { class: `cell ${replica ? roleOf(replica) : "none"}`, title });
  };
  const tick = ({ number, serving }) => h("span", { class: serving ? "tick" : "tick unserved" }, number % 4 ? "" : number);
  return h("div", { class: "block" }, line("", shards.map(tick)), nodes.map((node) => line(node, shards.map((it) => cell(node, it)))));
}

/** @type {(replica: {role: string, lag: number | null}) => string} */
const state = (replica) => (replica.lag && replica.role !== "absent" ? `${roleOf(replica)}, ${count(replica.lag)} behind` : roleOf(replica));

/** @type {(shard: any) => import("./dom.js").Child[]} */
function describe({ number, serving, objects, bytes: size, replicas }) {
  const unusual = Object.entries(replicas).filter(([, replica]) => ROLES.indexOf(roleOf(replica)) > 1);
  return [
    h("b", {}, `Partition ${number}`),
    serving ? h("span", {}, `served by ${serving}`) : h("span", { class: "alarm" }, "not served"),
    objects !== null && h("small", {}, `${counted(objects, "object")}, ${bytes(size)}`),
    unusual.map(([node, replica]) => h("span", { class: "alarm" }, `${node} ${state(replica)}`)),
  ];
}
