// The failed items of the work queues, and the buttons that put them back.

import { records, request, url } from "./api.js";
import { fill, h } from "./dom.js";
import { count, counted } from "./format.js";
import { note, objectLink, section } from "./report.js";

/** A browser opens six connections to a node, and the polling needs two. */
const CONCURRENCY = 4;
const outcome = document.getElementById("outcome");
let isBusy = false;

/** @type {(queues: any[], report: any) => HTMLElement | false} */
export function failedItems(queues, report) {
  const failing = queues.filter(({ failures }) => failures.length > 0);
  const isAllowed = (name) => report.may_put_back?.includes(name);
  const button = (queue, item, text, label) =>
    isAllowed(queue) &&
    h("button", { "data-key": JSON.stringify([queue, item, label]), class: "put-back", "aria-label": item && `${text} ${label}` }, text);
  const rows = failing.flatMap(({ name, shown, failures }) =>
    failures.map(([id, { attempts, reason }]) => [
      objectLink(name, `${id}/claim.failed`, `${name}/${shown(id)}`),
      reason,
      count(attempts),
      button(name, id, "Put back", `${name}/${shown(id)}`),
    ]),
  );
  const unlisted = failing.reduce((sum, { failed }) => sum + failed, 0) - rows.length;
  return (
    rows.length > 0 &&
    section(
      "Failed items",
      ["Item", "Reason", "#Attempts", "#Action"],
      rows,
      "",
      h("div", { class: "actions" }, failing.map(({ name }) => button(name, null, `Put back all in ${name}`))),
      unlisted > 0 && note(`Not listed: ${counted(unlisted, "more item")}.`),
      !failing.every(({ name }) => isAllowed(name)) &&
        note("The buttons need ", h("code", {}, "http.data: true"), " and permission to write. See also ", h("code", {}, "odgm put-back"), "."),
    )
  );
}

/**
 * Handles a click anywhere in the view, whose elements have no listeners because each poll draws them again.
 * @type {(root: string, event: MouseEvent) => Promise<void>}
 */
export async function putBackOnClick(root, { target, detail }) {
  // The second click of a double click could hit the next item.
  if (!target.matches(".put-back") || isBusy || detail > 1) return;
  const [queue, item, label] = JSON.parse(target.dataset.key);
  let done = 0;
  const progress = () => `Put back ${counted(done, "item")} in ${queue}`;
  const onDone = () => {
    done++;
    tell("warn", `${progress()} so far…`);
  };
  isBusy = true;
  tell("warn", "Putting back…");
  try {
    await (item === null ? putBackAll(root, queue, onDone) : putBack(root, queue, [item], onDone));
    if (item === null) tell("good", `${progress()}.`);
    else tell("good", done ? `Put back ${label}.` : `${label} is no longer a failed item.`);
  } catch (error) {
    tell("bad", `${done ? `${progress()}, and then failed` : "Failed to put back"}. ${error.message}`);
  }
  isBusy = false;
}

/**
 * Lists a partition first, so that an item that fails again is not put back twice. One that is unavailable comes last,
 * and does not stop the others.
 * @type {(root: string, queue: string, onDone: () => void) => Promise<void>}
 */
async function putBackAll(root, queue, onDone) {
  const { shards } = await (await request(url([root, "@meta", queue]))).json();
  let failure;
  for (const { partition } of shards.sort((a, b) => !a.serving - !b.serving)) {
    try {
      const failed = await records(url([root, queue, String(partition), "*/claim.failed"], { keys: 1 }));
      await putBack(root, queue, failed.filter(({ entry }) => entry).map(({ object }) => object), onDone);
    } catch (error) {
      failure = error;
    }
  }
  if (failure) throw failure;
}

/** @type {(root: string, queue: string, ids: string[], onDone: () => void) => Promise<void>} */
async function putBack(root, queue, ids, onDone) {
  const path = (id, parameters) => url([root, queue, "*", `${id}/claim.failed`], parameters);
  let failure;
  const work = async () => {
    while (ids.length > 0 && !failure) {
      await request(path(ids.shift(), { if_present: 1 }), { method: "DELETE", signal: AbortSignal.timeout(30e3) }).then(onDone, (error) => {
        if (error.code !== "NOT_FOUND") failure = error;
      });
    }
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, work));
  if (failure) throw failure;
}

/** @type {(tone: string, text: string) => void} */
const tell = (tone, text) =>
  fill(outcome, h("p", { class: `notice ${tone}` }, text), h("button", { class: "quiet", onclick: () => fill(outcome) }, "Close"));
