// Making elements. Whatever a name or a value contains becomes text, never markup: there is no other way in here.

const SVG = "http://www.w3.org/2000/svg";

export const byId = (id) => document.getElementById(id);

/** An element. `props`: `on: {event: handler}`, `data: {name: value}`, and attributes; children are nodes or texts. */
export function h(tag, props = {}, ...children) {
  return fill(document.createElement(tag), props, children);
}

/** The same in SVG. */
export function s(tag, props = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), props, children);
}

function fill(element, { on = {}, data = {}, ...attributes }, children) {
  for (const [name, handler] of Object.entries(on)) element.addEventListener(name, handler);
  for (const [name, value] of Object.entries(data)) element.dataset[name] = value;
  for (const [name, value] of Object.entries(attributes)) {
    if (value === true) element.setAttribute(name, "");
    else if (value !== false && value !== null && value !== undefined) element.setAttribute(name, String(value));
  }
  element.append(...nodesOf(children));
  return element;
}

const nodesOf = (children) =>
  children
    .flat(3)
    .filter((child) => child !== null && child !== undefined && child !== false)
    .map(asNode);

const asNode = (child) => (child instanceof Node ? child : document.createTextNode(String(child)));

/** Put `children` in the place of what `parent` holds. Focus within it is kept, by the id of what had it. */
export function show(parent, ...children) {
  const focused = parent.contains(document.activeElement) ? document.activeElement.id : null;
  parent.replaceChildren(...nodesOf(children));
  if (focused !== null) (byId(focused) ?? parent).focus({ preventScroll: true });
}

/** Fill a table: `columns` are texts, `rows` elements. Without rows it shows `empty`, if that is given. */
export function table(parent, columns, rows, empty = "") {
  if (empty && !rows.length) return show(parent, h("tbody", {}, h("tr", {}, h("td", { class: "empty" }, empty))));
  return show(
    parent,
    h(
      "thead",
      {},
      h(
        "tr",
        {},
        columns.map((column) => h("th", { scope: "col" }, column)),
      ),
    ),
    h("tbody", {}, rows),
  );
}

export function duration(seconds) {
  if (seconds === null || seconds === undefined) return "–";
  for (const [size, unit] of [
    [86400, "d"],
    [3600, "h"],
    [60, "min"],
  ]) {
    if (seconds >= size) return `${(seconds / size).toFixed(1)} ${unit}`;
  }
  return `${Math.round(seconds)} s`;
}

export function size(bytes) {
  let left = bytes;
  for (const unit of ["B", "KiB", "MiB"]) {
    if (left < 1024) return unit === "B" ? `${Math.round(left)} B` : `${left.toFixed(1)} ${unit}`;
    left /= 1024;
  }
  return `${left.toFixed(1)} GiB`;
}

export const number = (value) => (value === null || value === undefined ? "–" : Math.round(value).toLocaleString("en"));

/** Events per second. A rare event keeps its digits. */
export const rate = (value) => (value >= 10 ? number(value) : String(Number(value.toPrecision(2))));

export const milliseconds = (value) =>
  value === null
    ? "–"
    : value >= 1000
      ? `${Number((value / 1000).toPrecision(3))} s`
      : `${Number(value.toPrecision(value < 10 ? 2 : 3))} ms`;

export const clock = (unixMs) => new Date(unixMs).toLocaleTimeString("en-GB");

export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

export const sum = (values) => values.reduce((total, value) => total + value, 0);

export const badge = (type, text = type) => h("span", { class: "badge", data: { type } }, text);

export const fact = (name, value, id) => h("div", {}, h("dt", {}, name), h("dd", { id }, value));

/** Text in which `commands` appear as code. */
export const prose = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));

/** Say how something went, for eyes and for screen readers. */
export function say(element, text, bad = false) {
  element.textContent = text;
  element.classList.toggle("error", bad);
}
