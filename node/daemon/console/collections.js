// The collections with their sizes, quotas and indexes.

import { badge, card, empty, facts, h, meter, route } from "./dom.js";
import { bytes, count, parseBytes } from "./format.js";

/** @type {(cluster: any) => HTMLElement[]} */
export function collections({ collections }) {
  const none = card(null, empty("There are no collections. Create one with ", h("code", {}, "odgm collection create NAME"), "."));
  return [h("h1", {}, "Collections"), collections.length ? h("div", { class: "cards" }, collections.map(describe)) : none];
}

/** @type {(name: string, used: number | null, limit: number | undefined, format: (number: number) => string) => [string, any]} */
function usage(name, used, limit, format) {
  const quota = limit != null && [h("small", {}, ` of ${format(limit)}`), meter(`Quota of ${name}`, used, limit || 1)];
  return [name, [format(used), quota]];
}

/** @type {(collection: any) => HTMLElement} */
function describe(collection) {
  const { name, limits, indexes, events, capture = [] } = collection;
  const codes = (texts) => (texts.length ? texts.map((text) => h("code", { class: "line" }, text)) : "none");
  const quotas = [
    limits.writes_per_second != null && `${count(limits.writes_per_second)} writes/s`,
    limits.value_bytes != null && `${limits.value_bytes} per value`,
  ];
  const link = (view, text) => h("a", { href: route(view, { collection: name }), "aria-label": `${text} of ${name}` }, text);
  return card(
    [
      name,
      badge(collection.replication, ""),
      collection.is_restoring && badge("restoring", "warn"),
      collection.is_repartitioning && badge("repartitioning", "warn"),
    ],
    facts([
      usage("Objects", collection.objects, limits.objects, count),
      usage("Size", collection.bytes, limits.bytes == null ? undefined : parseBytes(limits.bytes), bytes),
      ["On disk, all replicas", bytes(collection.disk_bytes)],
      ["Partitions × replicas", `${count(collection.partitions)} × ${count(collection.replicas)}`],
      ["History", events.enabled ? `${events.retain.age}, ${bytes(parseBytes(events.retain.bytes))}` : "off"],
      ["Limits", quotas.filter(Boolean).join(", ") || "none"],
      ["Indexes", codes(indexes.map((index) => `${index.name}: ${index.path ?? `entry ${index.entry}`}`))],
      ["Captured keys", codes(capture.map(({ keys }) => keys))],
    ]),
    h("p", { class: "links" }, link("browse", "Objects"), link("tail", "Events"), link("partitions", "Partitions")),
  );
}
