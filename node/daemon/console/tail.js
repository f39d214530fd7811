// The live tail of the events of a collection.

import { events, json, selection, sleep, url } from "./api.js";
import { badge, card, collectionField, empty, failure, field, fill, h, input, route, row, searchForm, table } from "./dom.js";
import { keyOf, nameOf, PREVIEW_BYTES, preview, timestamp } from "./format.js";

const KEPT = 200;
const DRAW_MS = 100;
const HEADINGS = ["Time", "Change", "Key", "Value", "#Revision"];

/** @type {(context: import("./app.js").Context) => HTMLElement[]} */
export function tail(context) {
  const { cluster, collection, query, signal } = context;
  const pattern = query.get("pattern") ?? "";
  const [rows, status, notice] = [table("Events", HEADINGS, []), h("span", { role: "status" }), h("div")];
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
  if (collection) follow(context, pattern || "**", { arrived, status, notice });
  const form = searchForm(
    "tail",
    collectionField(cluster?.collections, collection),
    field("Keys", input("pattern", pattern, "all, or robot$* or alice/**")),
    h("button", { class: "primary" }, "Watch"),
    pause,
  );
  return [h("div", { class: "heading" }, h("h1", {}, "Events"), status), card(null, form), card(null, notice, rows, waiting)];
}

/** @type {(event: any) => import("./dom.js").Child[]} */
function cells(event) {
  const link = h("a", { href: route("object", { collection: event.collection, key: keyOf(event) }) }, nameOf(event));
  const kind = badge(event.kind, event.kind === "put" ? "" : "bad");
  return [timestamp(event.time), kind, link, h("code", { class: "preview" }, preview(event)), event.revision];
}

/**
 * Receives events until the view closes, and resumes after a lost connection.
 * @type {(context: import("./app.js").Context, pattern: string, shown: {arrived: any[], status: Element, notice: Element}) => Promise<void>}
 */
async function follow({ session, collection, signal }, pattern, { arrived, status, notice }) {
  let id = "";
  fill(status, badge("connecting", "warn"));
  while (!signal.aborted) {
    try {
      const { capture } = await json(url([session.root, "@meta", collection]), signal);
      const [keys, parameters] = selection(capture, pattern);
      const path = url([session.root, "@ev", collection, "*", keys], { ...parameters, preview: PREVIEW_BYTES });
      for await (const frame of events(path, id, signal)) {
        id = frame.id ?? id;
        if (frame.event === "busy") break;
        if (frame.retry) fill(status, badge("live", "good"));
        if (frame.event === "put" || frame.event === "delete") {
          if (arrived.push(JSON.parse(frame.data)) > KEPT) arrived.shift();
        } else if (frame.event) {
          fill(notice, h("p", { class: "notice warn" }, `Some events are missing: ${JSON.parse(frame.data).message}.`));
        }
      }
    } catch (error) {
      if (error.status >= 400 && error.status < 500) {
        fill(status, badge("stopped", "bad"));
        fill(notice, failure(error));
        return;
      }
    }
    fill(status, badge("reconnecting", "warn"));
    await sleep(1000);
  }
}
