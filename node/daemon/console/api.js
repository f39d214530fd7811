// Requests to the node that served this page.

const LOGIN = "odgm.authorization";
/** A stream has a heartbeat every 5 s, so this much silence means that the node or the link has stalled. */
export const SILENCE_MS = 15_000;

/** A refusal of the node, or a lost connection (status 0). */
export class ApiError extends Error {
  /** @param {string} message @param {number} status @param {string} [code] */
  constructor(message, status, code) {
    super(message[0].toUpperCase() + message.slice(1));
    Object.assign(this, { status, code });
  }
}

/** @type {(authorization: string | null) => void} */
export const setLogin = (authorization) =>
  authorization ? sessionStorage.setItem(LOGIN, authorization) : sessionStorage.removeItem(LOGIN);

/** @type {() => boolean} */
export const hasLogin = () => sessionStorage.getItem(LOGIN) !== null;

/** @type {(path: string, options?: RequestInit) => Promise<Response>} */
export async function request(path, options = {}) {
  const headers = { ...(hasLogin() && { Authorization: sessionStorage.getItem(LOGIN) }), ...options.headers };
  // Without credentials, the browser does not show its own password dialog.
  const response = await fetch(path, { ...options, headers, credentials: "omit" }).catch((error) => {
    throw error.name === "AbortError" ? error : new ApiError("the node does not respond.", 0);
  });
  if (response.ok) return response;
  const refusal = await response.json().catch(() => ({}));
  const error = new ApiError(refusal.message || `HTTP status ${response.status}`, response.status, refusal.code);
  throw Object.assign(error, { challenge: response.headers.get("WWW-Authenticate") });
}

/** @type {(path: string, signal?: AbortSignal) => Promise<any>} */
export const json = async (path, signal) => (await request(path, { signal })).json();

/**
 * Returns the path of a key, relative to the page. The browser would resolve an object named `..`, so such a key
 * goes into a parameter.
 * @type {(chunks: (string | number)[], parameters?: Record<string, string | number | undefined>) => string}
 */
export function url(chunks, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== "");
  const key = String(chunks.at(-1));
  const hasDots = key.split("/").some((chunk) => chunk === "." || chunk === "..");
  if (hasDots) given.push(["key", key]);
  const segments = (hasDots ? chunks.slice(0, -1) : chunks).join("/").split("/");
  // `$` belongs to the wildcard `$*`, and must stay literal like the `*`.
  const path = segments.map((segment) => encodeURIComponent(segment).replaceAll("%24", "$")).join("/");
  return `./${path}?${new URLSearchParams(given)}`;
}

/**
 * Returns the pattern and the parameters that select what a user typed, which may be the own name of captured keys,
 * or a ROS topic.
 * @type {(captures: {keys: string}[] | undefined, typed: string) => [string, {captured?: string}]}
 */
export function selection(captures, typed) {
  const isOwnName = captures?.some(({ keys }) => !keys.startsWith("*") && typed.startsWith(`${keys.split("/")[0]}/`));
  const isTopic = typed.startsWith("/") || captures?.some(({ keys }) => keys.replace(/^\d+/, "") === `/${typed}/*/*`);
  return isOwnName || isTopic ? ["**", { captured: typed }] : [typed, {}];
}

/** @type {(response: Response, separator: string, onData?: () => void) => AsyncGenerator<string>} */
async function* split(response, separator, onData) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    onData?.();
    const parts = (rest + read.value).split(separator);
    rest = parts.pop();
    yield* parts;
  }
}

/**
 * Yields the records of a list or replay, including ENDs.
 * @type {(path: string, signal: AbortSignal) => AsyncGenerator<any>}
 */
export async function* lines(path, signal) {
  for await (const line of split(await request(path, { signal }), "\n")) {
    const record = JSON.parse(line);
    if (record.code && record.code !== "END") throw new ApiError(record.message, 200, record.code);
    yield record;
  }
}

/** @type {(path: string, signal: AbortSignal) => Promise<any[]>} */
export async function records(path, signal) {
  const all = [];
  for await (const record of lines(path, signal)) all.push(record);
  return all;
}

/**
 * Yields server-sent events, and fails if the node falls silent. `EventSource` cannot send a login.
 * @type {(path: string, id: string, signal: AbortSignal) => AsyncGenerator<Record<string, string>>}
 */
export async function* events(path, id, signal) {
  const headers = { Accept: "text/event-stream", ...(id && { "Last-Event-ID": id }) };
  const connection = new AbortController();
  let timer;
  const onData = () => {
    clearTimeout(timer);
    timer = setTimeout(() => connection.abort(), SILENCE_MS);
  };
  const pair = (line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 2)];
  try {
    onData();
    const response = await request(path, { headers, signal: AbortSignal.any([signal, connection.signal]) });
    for await (const frame of split(response, "\n\n", onData)) yield Object.fromEntries(frame.split("\n").map(pair));
  } finally {
    clearTimeout(timer);
    connection.abort();
  }
}

/** @type {(ms: number) => Promise<void>} */
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
