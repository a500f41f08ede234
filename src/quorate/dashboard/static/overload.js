// The finding about overloaded nodes. `quorate status` has the same in `cli/inspection/overload.py`.

import { number, sum } from "./dom.js";
import { namesText } from "./hosts.js";

const SOURCES_SHOWN_MAX = 3;
const SHARE_SHOWN_MIN = 0.05;

/** Nodes of earlier releases do not report overload. */
export const isOverloaded = (member) => Boolean(member.report.overload?.is_overloaded);

/** One finding for all overloaded `members`: what their clients suffer, and who sends the load. */
export function overloadFindings(members) {
  const overloaded = members.filter(isOverloaded);
  if (!overloaded.length) return [];
  const names = namesText(
    members,
    overloaded.map((member) => member.name),
  );
  const values = (field) => overloaded.map((member) => member.report.overload[field]);
  const total = (field) => number(Math.ceil(sum(values(field))));
  const effects = [
    `clients that give up: ${total("gave_up_per_s")}/s`,
    `waiting: ${total("waiting")}, for up to ${Math.max(...values("longest_wait_s")).toFixed(1)} s`,
    sum(values("refused_per_s")) && `refused requests: ${total("refused_per_s")}/s`,
  ];
  const users = sharesText(values("users"));
  const addresses = sharesText(values("addresses"));
  const sentences = [
    `${names} ${names.includes(", ") ? "are" : "is"} overloaded (${effects.filter(Boolean).join("; ")}).`,
    users && `Load by user: ${users}.`,
    addresses && `By address: ${addresses}.`,
  ];
  return [
    {
      level: "warning",
      text: sentences.filter(Boolean).join(" "),
      advice: "Reduce the load, or add nodes. The Activity view shows the busiest buckets and keys.",
    },
  ];
}

/** The largest mean shares, as in "shop 80 %, mail 15 %". */
function sharesText(sharesByNode) {
  const means = new Map();
  for (const [name, share] of sharesByNode.flatMap((shares) => Object.entries(shares)))
    means.set(name, (means.get(name) ?? 0) + share / sharesByNode.length);
  return [...means]
    .filter(([, share]) => share >= SHARE_SHOWN_MIN)
    .sort((one, other) => other[1] - one[1])
    .slice(0, SOURCES_SHOWN_MAX)
    .map(([name, share]) => `\`${name}\` ${Math.round(100 * share)} %`)
    .join(", ");
}
