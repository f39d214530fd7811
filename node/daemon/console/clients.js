// The zenoh sessions that are connected to each node.

import { h } from "./dom.js";
import { count, counted } from "./format.js";
import { age, missingNodes, note, section } from "./report.js";

/** @type {(cluster: any, report: any) => any[]} */
export const clients = (cluster, report) => [
  h("h1", {}, "Clients"),
  missingNodes(cluster, { nodes: report.nodes.map(({ node }) => node) }),
  h("div", { class: "clients" }, report.nodes.map((node) => list(report, node))),
  note("Callers over HTTP and the sessions behind a router are not listed. One program can have several connections."),
];

/** @type {(report: any, node: any) => HTMLElement} */
function list(report, { node, connected, listed }) {
  const cells = ({ id, mode, address, user, certificate, connected_ms }) => [
    address ? h("b", {}, address) : h("small", {}, "unknown address"),
    [user, certificate ? h("small", {}, ` certificate ${certificate}`) : !user && h("small", {}, "no login")],
    mode,
    h("code", {}, id),
    age(report, connected_ms),
  ];
  return section(
    `${node}: ${counted(connected, "client")}`,
    ["Address", "User", "Mode", "Zenoh id", "#Connected for"],
    listed.map(cells),
    connected ? ["The details are hidden. They need access control or ", h("code", {}, "http.data"), "."] : "No client is connected.",
    listed.length > 0 && connected > listed.length && note(`The newest ${count(listed.length)} are listed.`),
  );
}
