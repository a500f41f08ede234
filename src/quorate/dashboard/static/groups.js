// The consumer groups of a stream: how far each one lags, and what its consumers have not acknowledged.

import { duration, h, number, show, table } from "./dom.js";
import { shown } from "./names.js";
import { call, fieldsOf } from "./redis.js";

/** Resolves to the `groups` of the stream that has this Redis name, or to a `groupsError`. */
export const readGroups = (name) =>
  call("XINFO", "GROUPS", name).then(
    (found) => ({ groups: found.map(fieldsOf) }),
    (groupsError) => ({ groupsError }),
  );

/** An element with the groups of a stream that was read with `readGroups`. */
export function groupsOf({ redis_name: name, groups: found, groupsError }) {
  const [groups, consumers] = [h("table", { id: "groups" }), h("table", { id: "consumers" })];
  const element = h(
    "div",
    { class: "editor part" },
    h("h3", {}, "Consumer groups"),
    h("div", { class: "scroll tall" }, groups, consumers),
  );
  const fail = (error) =>
    show(element, h("p", { class: "error" }, `The consumer groups cannot be shown: ${error.message}`));
  const drawConsumers = async (group) =>
    table(
      consumers,
      [`consumer in ${shown(group)}`, "pending", "idle"],
      (await call("XINFO", "CONSUMERS", name, group))
        .map(fieldsOf)
        .map((one) =>
          h(
            "tr",
            {},
            h("th", { scope: "row", class: "clip mono" }, shown(one.name)),
            h("td", {}, number(one.pending)),
            h("td", {}, duration(one.idle / 1000)),
          ),
        ),
      `${shown(group)} has no consumers.`,
    );
  if (groupsError) fail(groupsError);
  else
    table(
      groups,
      ["group", "lag", "pending", "consumers", "last delivered"],
      found.map((group, at) =>
        h(
          "tr",
          {},
          h(
            "th",
            { scope: "row", class: "clip mono" },
            h(
              "button",
              {
                type: "button",
                class: "link",
                id: `group-${at}`,
                on: { click: () => drawConsumers(group.name).catch(fail) },
              },
              shown(group.name),
            ),
          ),
          h(
            "td",
            {
              class: "state",
              data: { level: group.lag === 0 ? "good" : "warning" },
              title: "Entries that the group has not read",
            },
            group.lag === null ? "unknown" : number(group.lag),
          ),
          h("td", { title: "Entries that were read, but not acknowledged" }, number(group.pending)),
          h("td", {}, number(group.consumers)),
          h("td", { class: "mono" }, group["last-delivered-id"]),
        ),
      ),
      "This stream has no consumer groups.",
    );
  return element;
}
