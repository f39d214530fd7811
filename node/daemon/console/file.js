// A stored file: its size and hash, and its download.

import { hasLogin, request } from "./api.js";
import { failure, fill, h } from "./dom.js";
import { bytes } from "./format.js";
import { pathOf } from "./stored.js";

/**
 * @typedef {import("./app.js").Context} Context
 * @typedef {import("./stored.js").Stored} Stored
 */

/** @type {(key: string, stored: Stored) => boolean} */
export const isFile = (key, { headers }) => !key.includes("/") && headers.get("Odgm-Encoding") === "odgm/file";

/**
 * Only the start of a long manifest was read, so it cannot be parsed.
 * @type {(manifest: {text?: string | null}) => {size: string, hash: HTMLElement}}
 */
export function describeFile({ text }) {
  const size = text?.match(/"size":\s*(\d+)/)?.[1];
  const hash = text?.match(/"sha256":\s*"([0-9a-f]{64})"/)?.[1];
  const shown = h("pre", { class: "value", tabindex: 0, "aria-label": "Hash" }, `SHA-256 ${hash ?? "unknown"}`);
  return { size: size ? bytes(Number(size)) : "unknown", hash: shown };
}

/** @type {(context: Context, key: string, notice: HTMLElement) => HTMLElement} */
export function fileDownload(context, key, notice) {
  const path = pathOf(context, key, { file: 1 });
  // The writer of a key must not choose which program opens the file.
  const download = key.endsWith(".bin") ? key : `${key}.bin`;
  if (!hasLogin()) return h("a", { class: "button", href: path, download }, "Download");
  // A link cannot send the login.
  const button = h("button", {}, "Download");
  button.addEventListener("click", async () => {
    button.disabled = true;
    fill(notice, h("small", {}, "Downloading. Keep this page open."));
    fill(notice, await save(path, download, context.signal).catch(failure));
    button.disabled = false;
  });
  return button;
}

/** @type {(path: string, download: string, signal: AbortSignal) => Promise<void>} */
async function save(path, download, signal) {
  const response = await request(path, { signal });
  const content = await response.blob().catch(() => {
    throw new Error("The download did not complete. Try again, or use odgm file get.");
  });
  const href = URL.createObjectURL(content);
  signal.addEventListener("abort", () => URL.revokeObjectURL(href));
  h("a", { href, download }).click();
}
