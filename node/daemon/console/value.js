// Shows a value as text, as bytes or as an image, and saves it as a file. No stored byte can run as a script.

import { request } from "./api.js";
import { failure, fill, h } from "./dom.js";
import { bytes, isJson, jsonTokens } from "./format.js";
import { ownName } from "./names.js";
import { isDecoded, isWhole, pathOf } from "./stored.js";

const SHOWN_BYTES = 1024;
/** JSON with more tokens is shown as it is stored, because its layout would block the page for seconds. */
const MAX_TOKENS = 20_000;
/** A small file can describe an image that fills the memory of the browser. */
const MAX_PIXELS = 40e6;
/** The raster formats, by their first bytes in hexadecimal. The stored encoding is not trusted, and SVG stays text. */
const IMAGES = { png: /^89504e470d0a1a0a/, jpeg: /^ffd8ff/, gif: /^474946383[79]61/, webp: /^52494646.{8}57454250/, bmp: /^424d.{8}0{8}/ };

/**
 * @typedef {import("./app.js").Context} Context
 * @typedef {import("./stored.js").Stored} Stored
 */

/** @type {(content: Uint8Array, count: number) => string[]} */
const hex = (content, count) => Array.from(content.slice(0, count), (byte) => byte.toString(16).padStart(2, "0"));

/** @type {(stored: Stored) => string | undefined} */
const imageFormat = ({ content, text }) => Object.keys(IMAGES).find((name) => text === null && IMAGES[name].test(hex(content, 12).join("")));

/** @type {(stored: Stored, label: string) => import("./dom.js").Child} */
export function asText(stored, label) {
  const length = stored.text === null ? SHOWN_BYTES : stored.content.length;
  const [isCut, whole] = isDecoded(stored) ? [!isJson(stored.text), "its fields"] : [length < stored.size, bytes(stored.size)];
  const note = isCut && h("small", {}, `The first ${bytes(length)} of ${whole}`);
  return [h("pre", { class: "value", tabindex: 0, "aria-label": label }, formatted(stored)), note];
}

/** @type {(stored: Stored) => import("./dom.js").Child} */
function formatted({ content, text }) {
  if (text === null) return hex(content, SHOWN_BYTES).join(" ");
  if (!isJson(text)) return text;
  const tokens = jsonTokens(text);
  if (tokens.length > MAX_TOKENS) return text;
  const shown = h("span");
  for (const [kind, token] of tokens) shown.append(kind ? h("span", { class: kind }, token) : token);
  return shown;
}

/** @type {(context: Context, key: string, stored: Stored) => import("./dom.js").Child} */
export function display(context, key, stored) {
  const format = imageFormat(stored);
  if (!format) return asText(stored, "Value");
  const place = h("figure", { class: "picture" }, h("small", {}, "Loading the image…"));
  image(context, key, stored, format).then(
    (shown) => fill(place, shown),
    (error) => fill(place, failure(error), asText(stored, "Value")),
  );
  return place;
}

/** @type {(context: Context, key: string, stored: Stored, format: string) => Promise<HTMLElement[]>} */
async function image(context, key, stored, format) {
  const shown = h("img", { alt: `The image in ${ownName(context.captures, key)}`, src: await blobUrl(context, key, stored, `image/${format}`) });
  // The browser knows the size before it decodes the pixels, which it does only to draw them.
  await new Promise((resolve, reject) => {
    shown.addEventListener("load", resolve);
    shown.addEventListener("error", () => reject(new Error("The image is damaged.")));
  });
  const size = `${shown.naturalWidth} × ${shown.naturalHeight} pixels`;
  if (shown.naturalWidth * shown.naturalHeight > MAX_PIXELS) throw new Error(`The image is too large to show: ${size}.`);
  return [shown, h("figcaption", {}, h("small", {}, `${format.toUpperCase()}, ${size}`))];
}

/** @type {(context: Context, key: string, stored: Stored) => Promise<void>} */
export async function download(context, key, stored) {
  // The writer of a key must not choose which program opens the file.
  const known = isDecoded(stored) ? "cdr" : imageFormat(stored);
  const extension = known ?? (stored.text === null ? "bin" : isJson(stored.text) ? "json" : "txt");
  const own = ownName(context.captures, key);
  const name = own.endsWith(`.${extension}`) ? own : `${own}.${extension}`;
  h("a", { href: await blobUrl(context, key, stored, "application/octet-stream"), download: name.replaceAll("/", "_") }).click();
}

/**
 * Returns an address of the whole value, which is valid until the view closes. It has the origin of the console, so
 * `type` must never be one that can contain scripts.
 * @type {(context: Context, key: string, stored: Stored, type: string) => Promise<string>}
 */
async function blobUrl(context, key, stored, type) {
  const { signal } = context;
  const content = isWhole(stored) ? stored.content : await (await request(pathOf(context, key, { raw: 1 }), { signal })).arrayBuffer();
  const address = URL.createObjectURL(new Blob([content], { type }));
  signal.addEventListener("abort", () => URL.revokeObjectURL(address));
  return address;
}
