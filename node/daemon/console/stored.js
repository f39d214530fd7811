// Reads one key, and changes it without overwriting what the user has not seen.

import { json, records, request, url } from "./api.js";

/** A longer value is read in part, and cannot be edited. */
const READ_BYTES = 256 * 1024;
/** How often a change is tried while other keys of its object change. */
const ATTEMPTS = 5;

/**
 * @typedef {import("./app.js").Context} Context
 * @typedef {object} Stored
 * @property {Headers} headers
 * @property {Uint8Array} content The value, or its start.
 * @property {string | null} text The same as text; null if it is binary.
 * @property {number} size The bytes of the whole value.
 * @property {Error} [mismatch] Why a ROS message is shown as it is stored.
 * @typedef {{text: string, encoding: string, ttl: string} | null} Change Null deletes. An empty `ttl` keeps the deadline.
 */

/** Nothing was written, because someone else has changed the key or its object. */
export class Conflict extends Error {
  /** @param {string} reason @param {Stored | null} [current] */
  constructor(reason, current) {
    super(`${reason} Nothing was written.`);
    this.current = current;
  }
}

/** @type {(context: Context, key: string, parameters?: object) => string} */
export const pathOf = ({ session, collection }, key, parameters) => url([session.root, collection, "*", key], parameters);

/**
 * Whether the content is the fields of a ROS message, and not its bytes.
 * @type {(stored: Stored) => boolean}
 */
export const isDecoded = ({ headers }) => headers.has("Odgm-Ros-Type");

/** @type {(stored: Stored) => boolean} */
export const isWhole = (stored) => !isDecoded(stored) && stored.content.length === stored.size;

/**
 * Returns null if the key has no value.
 * @type {(context: Context, key: string) => Promise<Stored | null>}
 */
export async function read(context, key) {
  if (key.includes("*")) throw new Error("A key must not contain *.");
  const get = (raw) => request(pathOf(context, key, { preview: READ_BYTES, raw }), { signal: context.signal });
  let mismatch;
  const response = await get().catch((error) => {
    if (error.status === 422) {
      mismatch = error;
      return get(1);
    }
    if (error.code !== "NOT_FOUND") throw error;
  });
  if (!response) return null;
  const [headers, content] = [response.headers, new Uint8Array(await response.arrayBuffer())];
  return { headers, content, mismatch, text: decode(content), size: Number(headers.get("Odgm-Size") ?? content.length) };
}

/** @type {(content: Uint8Array) => string | null} */
function decode(content) {
  try {
    return content.includes(0) ? null : new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(content);
  } catch {
    return null;
  }
}

/**
 * Changes a key if it still is as `seen`, and otherwise throws a `Conflict`. All keys of an object share one revision,
 * so the key itself is compared.
 * @type {(context: Context, key: string, seen: Stored | null, change: Change) => Promise<void>}
 */
export async function write(context, key, seen, change) {
  const { replication } = await json(url([context.session.root, "@meta", context.collection]));
  const hasConditions = replication === "raft" || replication === "none";
  const deletesEntries = !change && !key.includes("/");
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    // A user may be allowed to create keys but not to read them.
    const current = seen || attempt || !hasConditions ? await read(context, key) : null;
    checkUnchanged(seen, current);
    if (deletesEntries && tag(seen) !== tag(current)) throw new Conflict("The object has changed since you opened it.");
    const condition = current ? { "If-Match": tag(current) } : { "If-None-Match": "*" };
    try {
      return await send(context, key, current, change, hasConditions ? condition : {});
    } catch (error) {
      if (error.status !== 412) throw error;
    }
    if (current && !deletesEntries && (await transact(context, key, current, change))) return;
  }
  throw new Conflict("The object changes too often to verify that this key is unchanged.");
}

/**
 * Changes a key, whatever its value is now.
 * @type {(context: Context, key: string, change: Change) => Promise<void>}
 */
export const overwrite = async (context, key, change) => send(context, key, await read(context, key), change, {});

/**
 * A proxy that compresses marks the tag as weak.
 * @type {(stored: Stored) => string}
 */
const tag = ({ headers }) => headers.get("ETag").replace("W/", "");

/** @type {(seen: Stored | null, current: Stored | null) => void} */
function checkUnchanged(seen, current) {
  if (!seen && current) throw new Conflict("This key already has a value.", current);
  if (seen && !current) throw new Conflict("The key has expired or was deleted since you opened it.");
  if (!seen || tag(seen) === tag(current)) return;
  const names = ["Odgm-Size", "Odgm-Encoding", "Odgm-Attachment"];
  const isSame =
    isWhole(seen) &&
    names.every((name) => seen.headers.get(name) === current.headers.get(name)) &&
    seen.content.every((byte, at) => byte === current.content[at]);
  if (!isSame) throw new Conflict("The key has changed since you opened it.", current);
}

/**
 * The node reports the remaining time, because the clock of the browser may differ from its own.
 * @type {(current: Stored | null, change: Change) => string | undefined}
 */
function timeToLive(current, { ttl }) {
  if (ttl) return ttl === "none" ? undefined : ttl;
  if (!current?.headers.has("Odgm-Expires-Unix-Ms")) return undefined;
  if (!current.headers.has("Odgm-Ttl-Ms")) throw new Error("The key is about to expire. Enter a new time to live.");
  return `${current.headers.get("Odgm-Ttl-Ms")}ms`;
}

/** @type {(context: Context, key: string, current: Stored | null, change: Change, condition: object) => Promise<void>} */
async function send(context, key, current, change, condition) {
  if (!change) {
    await request(pathOf(context, key), { method: "DELETE", headers: condition });
    return;
  }
  const given = { ...condition, "Content-Type": change.encoding, "Odgm-Attachment": current?.headers.get("Odgm-Attachment") };
  const headers = Object.fromEntries(Object.entries(given).filter(([, value]) => value));
  const body = new TextEncoder().encode(change.text);
  await request(pathOf(context, key, { ttl: timeToLive(current, change) }), { method: "PUT", headers, body });
}

/**
 * Makes the change on the condition of the key's value, which works however often the other keys change. Returns
 * false if the value differs or no transaction is possible: one cannot write an attachment, and needs the permission
 * for the whole partition.
 * @type {(context: Context, key: string, current: Stored, change: Change) => Promise<boolean>}
 */
async function transact(context, key, current, change) {
  if (!isWhole(current) || current.text === null || (change && current.headers.has("Odgm-Attachment"))) return false;
  const [object, entry] = key.split("/");
  const [{ partition }] = await records(pathOf(context, key, { count: 1 }), context.signal);
  const put = change && { object, entry, value: change.text, encoding: change.encoding || undefined, ttl: timeToLive(current, change) };
  const [check, step] = [{ object, entry, value: current.text }, put ? { put } : { delete: { object, entry } }];
  const body = `{"if": [${JSON.stringify(check)}], "then": [${JSON.stringify(step)}]}`;
  try {
    const response = await request(url([context.session.root, "@cmd", context.collection, partition], { op: "txn" }), { method: "POST", body });
    return (await response.json()).branch === "then";
  } catch (error) {
    if (error.status === 403) return false;
    throw error;
  }
}
