// The live tail of the events of a collection.

import { events, json, SILENCE_MS, selection, sleep, url } from "./api.js";
import { badge, card, collectionField, empty, failure, field, fill, h, input, route, row, searchForm, table, update } from "./dom.js";
import { PREVIEW_BYTES, preview, timestamp } from "./format.js";
import { keyOf, nameOf } from "./names.js";

const KEPT = 200;
const DRAW_MS = 100;
const HEADINGS = ["Time", "Change", "Key", "Value", "#Revision"];

/** @type {(context: import("./app.js").Context) => HTMLElement[]} */
export function tail(context) {
  const { cluster, collection, query, signal } = context;
  const pattern = query.get("pattern") ?? "";
  const [rows, status, notice] = [table("Events", HEADINGS, []), h("span", { role: "status" }), h("div")];
  const outage = h("div");
  const waiting = empty(collection ? "Changes appear here as they are committed." : "Choose a collection.");
  const [body, arrived] = [rows.tBodies[0], []];
  const pause = h("button", { type: "button", "aria-pressed": "false" }, "Pause");
  pause.addEventListener("click", () => pause.setAttribute("aria-pressed", String(pause.ariaPressed !== "true")));
  const draw = () => {
    if (pause.ariaPressed === "true" || arrived.length === 0) return;
    body.prepend(...arrived.splice(0).reverse().map((event) => row(HEADINGS, cells(event))));
    while (body.rows.length > KEPT) body.lastChild.remove();
    [rows.hidden, waiting.hidden] = [false, true];
  };
  const timer = setInterval(draw, DRAW_MS);
  signal.addEventListener("abort", () => clearInterval(timer));
  rows.hidden = true;
  if (collection) follow(context, pattern || "**", { arrived, status, outage, notice });
  const form = searchForm(
    "tail",
    collectionField(cluster?.collections, collection),
    field("Keys", input("pattern", pattern, "all, or robot$* or alice/**")),
    h("button", { class: "primary" }, "Watch"),
    pause,
  );
  return [h("div", { class: "heading" }, h("h1", {}, "Events"), status), card(null, form), card(null, outage, notice, rows, waiting)];
}

/** @type {(event: any) => import("./dom.js").Child[]} */
function cells(event) {
  const link = h("a", { href: route("object", { collection: event.collection, key: keyOf(event) }) }, event.name);
  const kind = badge(event.kind, event.kind === "put" ? "" : "bad");
  return [timestamp(event.time), kind, link, h("code", { class: "preview" }, preview(event)), event.revision];
}

/**
 * Receives events until the view closes, and resumes after a lost connection.
 * @type {(context: import("./app.js").Context, pattern: string, shown: {arrived: any[], status: Element, outage: Element, notice: Element}) => Promise<void>}
 */
async function follow({ session, collection, signal }, pattern, { arrived, status, outage, notice }) {
  const show = (state, tone, cause) => {
    update(status, badge(state, tone));
    update(outage, cause && h("p", { class: "notice warn" }, `Changes may be delayed: ${cause}.`));
  };
  let id = "";
  show("connecting", "warn");
  while (!signal.aborted) {
    let cause;
    try {
      const { capture } = await json(url([session.root, "@meta", collection]), AbortSignal.any([signal, AbortSignal.timeout(SILENCE_MS)]));
      const [keys, parameters] = selection(capture, pattern);
      const path = url([session.root, "@ev", collection, "*", keys], { ...parameters, preview: PREVIEW_BYTES, heartbeat: 1 });
      for await (const frame of events(path, id, signal)) {
        id = frame.id ?? id;
        const data = frame.data && JSON.parse(frame.data);
        if (frame.event === "live") show("live", "good");
        if (frame.event === "stale") show("stale", "warn", data.message);
        if (frame.event === "busy") cause = data.message;
        if (frame.event === "put" || frame.event === "delete") {
          if (arrived.push({ ...data, name: nameOf(capture, data) }) > KEPT) arrived.shift();
        }
        if (frame.event === "compacted" || frame.event === "refused") {
          fill(notice, h("p", { class: "notice warn" }, `Some events are missing: ${data.message}.`));
        }
      }
    } catch (error) {
      if (error.status >= 400 && error.status < 500) {
        show("stopped", "bad");
        fill(notice, failure(error));
        return;
      }
      cause = error.status ? "the node is unavailable" : "the node does not respond";
    }
    show("reconnecting", "warn", cause);
    await sleep(1000);
  }
}
