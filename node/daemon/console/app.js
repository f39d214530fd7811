// Starts the console: the login, the theme, the choice of the view, and the polling of the overview.

import { activity } from "./activity.js";
import { hasLogin, json, setLogin, sleep } from "./api.js";
import { applications } from "./applications.js";
import { browse } from "./browse.js";
import { clients } from "./clients.js";
import { collections } from "./collections.js";
import { card, empty, failure, fill, h, update } from "./dom.js";
import { putBackOnClick } from "./failed.js";
import { fleet } from "./fleet.js";
import { logIn } from "./login.js";
import { object } from "./object.js";
import { overview } from "./overview.js";
import { partitions } from "./partitions.js";
import { tail } from "./tail.js";

/**
 * What a view of the data is opened with.
 * @typedef {object} Context
 * @property {{root: string, data: string, user: string | null}} session
 * @property {any} cluster The last overview; undefined if the user may not see it.
 * @property {string} collection
 * @property {import("./names.js").Capture[]} [captures] Those of the collection, once the view has read them.
 * @property {URLSearchParams} query
 * @property {AbortSignal} signal Aborted when the view closes.
 */

const POLL_MS = 1000;
const THEME = "odgm.theme";
/** These views are functions of the overview, and are drawn again at each poll. */
const LIVE = new Map(Object.entries({ overview, partitions, collections }));
/** These also need a report, which the nodes assemble only while such a view is open. */
const REPORTS = new Map(Object.entries({ applications, activity, clients, fleet }));
const SOURCES = { applications: "console/applications", activity: "console/applications", clients: "console/clients", fleet: "console/fleet" };
const DATA = new Map(Object.entries({ browse, object, tail }));
const TONES = { healthy: "good", degraded: "warn", unavailable: "bad", offline: "bad" };

const main = document.getElementById("view");
const state = { session: undefined, cluster: undefined, reports: {}, error: undefined, view: new AbortController() };

/** @type {() => [string, URLSearchParams]} */
function place() {
  const [name, query] = location.hash.replace(/^#\/?/, "").split(/\?(.*)/s);
  return [LIVE.has(name) || REPORTS.has(name) || DATA.has(name) ? name : "overview", new URLSearchParams(query)];
}

/** @type {() => void} */
function drawLive() {
  const { cluster, error } = state;
  const [name, query] = place();
  const report = state.reports[SOURCES[name]];
  const word = error?.status === 0 ? "offline" : cluster?.state;
  const badge = document.getElementById("state");
  Object.assign(badge, { hidden: !word, textContent: word, className: `badge ${TONES[word]}` });
  if (DATA.has(name)) return;
  if (error?.status === 403) {
    const link = h("a", { href: "#/browse" }, "browse objects");
    update(main, card(null, empty("Only administrators of the cluster see this view. You can ", link, ".")));
    return;
  }
  const notice = error && failure(cluster ? new Error(`${error.message} This is its last known state.`) : error);
  const draw = () => {
    if (LIVE.has(name)) return LIVE.get(name)(cluster, query);
    return report ? REPORTS.get(name)(cluster, report, query) : !error && empty("Loading…");
  };
  update(main, h("div", {}, notice), h("div", { class: error && "stale" }, cluster && draw()));
}

/** @type {() => void} */
function open() {
  const { session, cluster } = state;
  const [name, query] = place();
  state.view.abort();
  state.view = new AbortController();
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.dataset.view === (name === "object" ? "browse" : name) ? "page" : null;
    if (link.ariaCurrent) document.title = `${link.textContent} · ${session.node} · odgm`;
  }
  const focused = main.contains(document.activeElement) ? document.activeElement : null;
  fill(main);
  fill(document.getElementById("outcome"));
  if (DATA.has(name) && session.data === "off") {
    const setting = h("code", {}, "http.data: true");
    fill(main, card(null, empty("This node does not serve its data over HTTP. Set ", setting, " to browse it here.")));
  } else if (DATA.has(name)) {
    const names = cluster?.collections.map(({ name }) => name) ?? [];
    const collection = query.get("collection") ?? names[0] ?? "";
    fill(main, DATA.get(name)({ session, cluster, collection, query, signal: state.view.signal }));
  }
  drawLive();
  if (REPORTS.has(name) && !state.reports[SOURCES[name]]) poll().then(drawLive);
  if (focused) ([...main.querySelectorAll("[name]")].find(({ name }) => name === focused.name) ?? main).focus();
}

/** @type {() => Promise<void>} */
async function poll() {
  try {
    const [signal, source] = [AbortSignal.timeout(5000), SOURCES[place()[0]]];
    const [cluster, report] = await Promise.all([json("console/overview", signal), source && json(source, signal)]);
    // The view may have changed during the requests.
    if (source === SOURCES[place()[0]]) state.reports = source ? { [source]: { ...report, received: Date.now() } } : {};
    Object.assign(state, { cluster, error: undefined });
  } catch (error) {
    if (error.status === 401) location.reload();
    state.error = error;
  }
}

/** @type {() => void} */
function setUpHeader() {
  const button = document.getElementById("theme");
  const apply = (theme) => {
    document.documentElement.dataset.theme = theme;
    button.textContent = theme === "dark" ? "Light theme" : "Dark theme";
  };
  apply(localStorage.getItem(THEME) ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light"));
  button.addEventListener("click", () => {
    localStorage.setItem(THEME, document.documentElement.dataset.theme === "dark" ? "light" : "dark");
    apply(localStorage.getItem(THEME));
  });
  document.getElementById("skip").addEventListener("click", () => main.focus());
  document.getElementById("logout").addEventListener("click", () => {
    setLogin(null);
    location.reload();
  });
}

setUpHeader();
state.session = await logIn(main);
const textContent = state.session.user ? `Sign out ${state.session.user}` : "Sign out";
Object.assign(document.getElementById("logout"), { hidden: !hasLogin(), textContent });
await poll();
addEventListener("hashchange", open);
main.addEventListener("click", (event) => putBackOnClick(state.session.root, event));
open();
for (;;) {
  await sleep(POLL_MS);
  // A hidden page costs the nodes nothing.
  if (!document.hidden) {
    await poll();
    drawLive();
  }
}
