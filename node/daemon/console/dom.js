// Builds elements. Strings become text nodes, so no name or value is ever parsed as markup.

/** @typedef {Node | string | number | null | undefined | false | Child[]} Child */
/** @typedef {Record<string, string | number | boolean | null | undefined | EventListener>} Attributes */

/**
 * @template {Element} T
 * @param {T} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 * @returns {T}
 */
function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") {
      element.addEventListener(name.replace(/^on/, ""), value);
    } else if (value !== false && value != null) {
      element.setAttribute(name, value === true ? "" : String(value));
    }
  }
  fill(element, children);
  return element;
}

/** @type {(tag: string, attributes?: Attributes, ...children: Child[]) => HTMLElement} */
export const h = (tag, attributes = {}, ...children) => build(document.createElement(tag), attributes, children);

/** @type {(tag: string, attributes?: Attributes, ...children: Child[]) => SVGElement} */
export const svg = (tag, attributes = {}, ...children) =>
  build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @type {(element: Element, ...children: Child[]) => void} */
export function fill(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter((child) => child !== false && child != null));
}

/**
 * Like `fill`, but keeps the nodes that have not changed, and with them the focus, the selection and the scroll
 * position. The children must have no listeners. An element is never reused for another `data-key`, so a focused or
 * pressed button keeps its meaning.
 * @type {(element: Element, ...children: Child[]) => void}
 */
export function update(element, ...children) {
  patchChildren(element, h("div", {}, children));
}

/** @type {(shown: Element, wanted: Element) => void} */
function patchChildren(shown, wanted) {
  const [before, after] = [[...shown.childNodes], [...wanted.childNodes]];
  for (const surplus of before.slice(after.length)) surplus.remove();
  after.forEach((next, index) => {
    const old = before[index];
    if (!old) {
      shown.append(next);
    } else if (old instanceof Element && old.nodeName === next.nodeName && old.dataset.key === next.dataset.key) {
      if (!old.isEqualNode(next)) patch(old, next);
    } else if (!old.isEqualNode(next)) {
      old.replaceWith(next);
    }
  });
}

/** @type {(shown: Element, wanted: Element) => void} */
function patch(shown, wanted) {
  for (const name of shown.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) shown.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) shown.setAttribute(name, value);
  patchChildren(shown, wanted);
}

/**
 * A table whose rows become cards on a narrow screen. A heading that starts with `#` marks a column of numbers.
 * @type {(label: string, headings: string[], rows: Child[][]) => HTMLElement}
 */
export function table(label, headings, rows) {
  const heading = (text) => h("th", { scope: "col", class: text[0] === "#" && "number" }, text.replace("#", ""));
  const body = h("tbody", {}, rows.map((cells) => row(headings, cells)));
  return h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, headings.map(heading))), body);
}

/** @type {(headings: string[], cells: Child[]) => HTMLElement} */
export function row(headings, cells) {
  const cell = (content, index) => {
    const heading = headings[index];
    return h("td", { class: heading[0] === "#" && "number", "data-label": heading.replace("#", "") }, content);
  };
  return h("tr", {}, cells.map(cell));
}

/** @type {(title: Child, ...content: Child[]) => HTMLElement} */
export const card = (title, ...content) => h("section", { class: "card" }, title && h("h2", {}, title), content);

/** @type {(label: string, control: Element) => HTMLElement} */
export const field = (label, control) => h("label", { class: "field" }, h("span", {}, label), control);

/** @type {(...content: Child[]) => HTMLElement} */
export const empty = (...content) => h("p", { class: "empty", role: "status" }, content);

/** @type {(error: Error) => HTMLElement} */
export const failure = (error) => h("p", { class: "notice bad", role: "alert" }, error.message);

/** @type {(text: string, tone: string) => HTMLElement} */
export const badge = (text, tone) => h("span", { class: `badge ${tone}` }, text);

/** @type {(label: string, used: number, total: number) => HTMLElement} */
export const meter = (label, used, total) =>
  h("meter", { "aria-label": label, value: used / total, high: 0.85, optimum: 0 });

/** @type {(pairs: [string, Child][]) => HTMLElement} */
export const facts = (pairs) =>
  h("dl", { class: "facts" }, pairs.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));

/** @type {(view: string, parameters: Record<string, string>) => string} */
export const route = (view, parameters) =>
  `#/${view}?${new URLSearchParams(Object.entries(parameters).filter(([, value]) => value))}`;

/**
 * Opens a view, even if it is the current one.
 * @type {(view: string, parameters: Record<string, string>) => void}
 */
export function go(view, parameters) {
  const next = route(view, parameters);
  if (next === location.hash) dispatchEvent(new HashChangeEvent("hashchange"));
  location.hash = next;
}

/**
 * A form that opens a view with the values of its fields, so that every view has an address.
 * @type {(view: string, ...content: Child[]) => HTMLElement}
 */
export function searchForm(view, ...content) {
  const onsubmit = (event) => {
    event.preventDefault();
    go(view, Object.fromEntries(new FormData(event.target)));
  };
  return h("form", { class: "controls", onsubmit }, content);
}

/** @type {(name: string, value: string, placeholder?: string) => HTMLElement} */
export const input = (name, value, placeholder) =>
  h("input", { name, value, placeholder, autocomplete: "off", autocapitalize: "off", spellcheck: "false" });

/**
 * A list of the collections, or a text field for a user who may not list them.
 * @type {(collections: {name: string}[] | undefined, chosen: string) => HTMLElement}
 */
export function collectionField(collections, chosen) {
  if (!collections) return field("Collection", input("collection", chosen, "name"));
  const names = new Set([...collections.map(({ name }) => name), chosen]);
  const options = [...names].map((name) => h("option", { selected: name === chosen }, name));
  const onchange = (event) => event.target.form.requestSubmit();
  return field("Collection", h("select", { name: "collection", onchange }, options));
}
