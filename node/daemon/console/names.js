// The own names of captured keys, for places where the node sends only the stored key. This is the inverse of the
// mapping in shard/protocol/src/model/naming.rs.

/** @typedef {{keys: string, strip_prefix?: boolean, object_chunks?: number, series?: string}} Capture */

const ROS_KEY = /^\d+\/(.+)\/[^/]+::dds_::[^/]+\/[^/]+$/;

/** @type {(text: string) => string} */
const encode = (text) => text.replace(/[/%@\p{Cc}]/gu, encodeURIComponent);

/**
 * Returns undefined for a name that no captured key is stored under.
 * @type {(name: string) => string | undefined}
 */
function decode(name) {
  try {
    const text = decodeURIComponent(name);
    return encode(text) === name ? text : undefined;
  } catch {
    return undefined;
  }
}

/**
 * Whether a sequence matches a pattern, in which `any` stands for any number of items.
 * @type {(pattern: string[], items: string[], any: string, fits: (part: string, item: string) => boolean) => boolean}
 */
function matches(pattern, items, any, fits) {
  // The lengths that the pattern can have matched so far, in ascending order.
  let lengths = [0];
  for (const part of pattern) {
    if (part === any) lengths = [...items.keys(), items.length].filter((length) => length >= lengths[0]);
    else lengths = lengths.filter((length) => length < items.length && fits(part, items[length])).map((length) => length + 1);
  }
  return lengths.includes(items.length);
}

/** @type {(pattern: string, chunk: string) => boolean} */
const matchesChunk = (pattern, chunk) =>
  pattern === chunk || (/^[^@]/.test(chunk) && matches([...pattern.replaceAll("$*", "*")], [...chunk], "*", Object.is));

/**
 * Returns the fixed start of the keys of a capture, and the chunks after it that an id or its start stands for.
 * @type {(capture: Capture, id: string) => [string, string | undefined]}
 */
function splitId({ keys, strip_prefix }, id) {
  const prefix = keys.split("*")[0].split("/").slice(0, -1).join("/");
  const head = strip_prefix ? "" : encode(`${prefix}//`);
  return [prefix, id.startsWith(head) ? decode(id.slice(head.length).replace(/%$/, "")) : undefined];
}

/** @type {(...parts: (string | undefined)[]) => string} */
const join = (...parts) => parts.filter(Boolean).join("/");

/** @type {(capture: Capture, key: string) => string | undefined} */
function nameIn(capture, key) {
  const [id, entry = ""] = key.split("/");
  const [prefix, path] = splitId(capture, id);
  const rest = decode(entry);
  if (path === undefined || rest === undefined || path.includes("//")) return undefined;
  const hasKeysAsEntries = path.split("/").length === capture.object_chunks && !id.endsWith("%");
  if (hasKeysAsEntries) return join(prefix, path, rest);
  const name = join(prefix, path);
  return matches(capture.keys.split("/"), name.split("/"), "**", matchesChunk) ? join(name.replace(ROS_KEY, "$1"), entry) : undefined;
}

/**
 * Returns the zenoh key or the ROS topic of a stored key, or else the stored key itself.
 * @type {(captures: Capture[] | undefined, key: string) => string}
 */
export const ownName = (captures, key) => captures?.map((capture) => nameIn(capture, key)).find(Boolean) ?? key;

/**
 * The same for the start of ids.
 * @type {(captures: Capture[] | undefined, start: string) => string}
 */
export function ownStart(captures, start) {
  const found = captures?.map((capture) => splitId(capture, start)).find(([, path]) => path !== undefined && !path.includes("//"));
  return found && start.includes("%") ? join(...found) : start;
}

/** @type {(cluster: any, collection: string) => Capture[] | undefined} */
export const capturesOf = (cluster, collection) => cluster?.collections.find(({ name }) => name === collection)?.capture;

/** @type {(record: {object: string, entry?: string}) => string} */
export const keyOf = ({ object, entry }) => (entry === undefined ? object : `${object}/${entry}`);

/** @type {(captures: Capture[] | undefined, record: {object: string, entry?: string, captured_key?: string, ros_topic?: string}) => string} */
export const nameOf = (captures, record) => record.ros_topic ?? record.captured_key ?? ownName(captures, keyOf(record));
