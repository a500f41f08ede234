// Groups workers by host, as `metadata/workers.py` does: h1.1 and h1.2 are the workers of h1.

import { counted, h } from "./dom.js";

const expanded = new Set(); // The hosts whose workers the user has asked for.

/** `[{name, workers}]` for `nodes`, which have a `name` and a `host`. A node that is not a worker counts as a host. */
export function byHost(nodes) {
  const groups = new Map();
  for (const node of nodes) {
    const name = /^(.+)\.[1-9]\d*$/.exec(node.name)?.[1];
    const key = name ? JSON.stringify([name, node.host]) : node;
    if (!groups.has(key)) groups.set(key, { name, workers: [] });
    groups.get(key).workers.push(node);
  }
  return [...groups.values()].map(({ name, workers }) => ({
    name: workers.length > 1 ? name : workers[0].name,
    workers: workers.sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true })),
  }));
}

/** The node `names` as text, with a host's name in place of its workers if all of them are included. */
export function namesText(members, names) {
  const short = new Map(names.map((name) => [name, name]));
  for (const { name, workers } of byHost(members)) {
    if (workers.every((one) => short.has(one.name))) for (const one of workers) short.set(one.name, name);
  }
  return [...new Set(short.values())].join(", ");
}

/** The state of a host whose workers have these `states`. */
export function hostState(states) {
  const other = states.find((state) => state !== "up");
  return other && states.includes("up") ? "degraded" : (other ?? "up");
}

/**
 * Table rows: one for each host, and below it the workers that the user has asked for, or that are in trouble while
 * others are not. `row(heading, name, workers)` builds one. `id` names the table.
 */
export function hostRows(id, nodes, { row, isTroubled, redraw }) {
  return byHost(nodes).flatMap(({ name, workers }) => {
    if (workers.length === 1) return [row(h("th", { scope: "row" }, name), name, workers)];
    const key = `${id}-workers-${name}`;
    const click = () => {
      if (!expanded.delete(key)) expanded.add(key);
      redraw();
    };
    const toggle = h(
      "button",
      { type: "button", class: "link", id: key, "aria-expanded": String(expanded.has(key)), on: { click } },
      counted(workers.length, "worker"),
    );
    const troubled = workers.every(isTroubled) ? [] : workers.filter(isTroubled);
    return [
      row(h("th", { scope: "row", class: "host" }, name, toggle), name, workers),
      ...(expanded.has(key) ? workers : troubled).map((one) =>
        row(h("th", { scope: "row", class: "worker" }, one.name), one.name, [one]),
      ),
    ];
  });
}
