// Formats numbers, times and values as text.

const UNKNOWN = "–";

/** @type {(number: number | null | undefined) => string} */
export const count = (number) => (number == null ? UNKNOWN : number.toLocaleString("en-US"));

/** @type {(number: number, noun: string) => string} */
export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** @type {(number: number | null | undefined) => string} */
export const compact = (number) =>
  number == null ? UNKNOWN : number.toLocaleString("en-US", { notation: "compact", maximumSignificantDigits: 3 });

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** @type {(number: number | null | undefined) => string} */
export function bytes(number) {
  if (number == null) return UNKNOWN;
  const power = Math.min(Math.floor(Math.log2(Math.max(number, 1)) / 10), UNITS.length - 1);
  return `${(number / 1024 ** power).toFixed(power ? 1 : 0)} ${UNITS[power]}`;
}

/**
 * Parses a size of a collection's description, such as `64MiB`.
 * @type {(size: string | number) => number}
 */
export const parseBytes = (size) =>
  Number.parseFloat(size) * 1024 ** Math.max(UNITS.indexOf(String(size).replace(/^[\d.]+/, "")), 0);

/** @type {(number: number | null | undefined) => string} */
export function milliseconds(number) {
  if (number == null) return UNKNOWN;
  return number >= 1000 ? `${Number((number / 1000).toPrecision(2))} s` : `${Number(number.toPrecision(2))} ms`;
}

/** @type {(ms: number | null | undefined) => string} */
export function duration(ms) {
  if (ms == null) return UNKNOWN;
  const [size, unit] = [[86400e3, "d"], [3600e3, "h"], [60e3, "min"]].find(([size]) => ms >= size) ?? [1000, "s"];
  return `${Math.floor(ms / size)} ${unit}`;
}

/** @type {(time: string | number | null) => string} */
export function timestamp(time) {
  if (!time) return UNKNOWN;
  const date = new Date(time);
  const clock = date.toLocaleTimeString("en-GB", { timeStyle: "medium" });
  return date.toDateString() === new Date().toDateString() ? clock : `${date.toLocaleDateString("en-CA")} ${clock}`;
}

/** The parameter `preview` of requests whose values are shown in a table. */
export const PREVIEW_BYTES = 240;

/**
 * The start of the value of a listed key or an event. `size` is present if the node has sent only the start.
 * @type {(record: {value?: string | null, base64?: string, size?: number, ros_type?: string, decode_error?: string}) => string}
 */
export function preview({ value, base64, size, ros_type, decode_error }) {
  if (decode_error) return `cannot decode: ${decode_error}`;
  // The size of a ROS message is that of its stored bytes.
  if (ros_type) return value.length > PREVIEW_BYTES || !isJson(value) ? `${value.slice(0, PREVIEW_BYTES)}…` : value;
  if (base64 !== undefined) return `binary, ${bytes(size ?? Math.floor((base64.replace(/=+$/, "").length * 3) / 4))}`;
  if (value === null) return "entries only";
  return (size ?? value?.length) > PREVIEW_BYTES ? `${value.slice(0, PREVIEW_BYTES)}…` : (value ?? "");
}

/** @type {(text: string) => boolean} */
export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Splits valid JSON into indented tokens, each with its kind. It does not convert the tokens, so numbers keep
 * their digits.
 * @type {(text: string) => [string, string][]}
 */
export function jsonTokens(text) {
  const tokens = text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|\[\s*\]|\{\s*\}|[{}[\],:]|[^\s{}[\],:]+/g);
  let depth = 0;
  const line = (change) => {
    depth += change;
    return `\n${"  ".repeat(Math.min(depth, 32))}`;
  };
  return tokens.map((token, index) => {
    if (token === "{" || token === "[") return ["", token + line(1)];
    if (token === "}" || token === "]") return ["", line(-1) + token];
    if (token === ",") return ["", token + line(0)];
    if (token === ":") return ["", ": "];
    if (token[0] === '"') return [tokens[index + 1] === ":" ? "name" : "text", token];
    return ["{[".includes(token[0]) ? "" : "literal", token];
  });
}
