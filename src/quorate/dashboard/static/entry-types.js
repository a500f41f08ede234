// The types of keys, and the words for their parts.

import { escaped, shown } from "./names.js";

export const TYPES = {
  hash: { counts: "Fields", name: "field", value: "value", searchable: true },
  set: { counts: "Members", name: "member", searchable: true },
  "sorted-set": {
    counts: "Members",
    name: "member",
    value: "score",
    searchable: true,
    orders: ["Lowest first", "Highest first"],
  },
  list: {
    counts: "Elements",
    name: "index",
    value: "element",
    appends: true,
    searchable: true,
    orders: ["Head first", "Tail first"],
  },
  stream: {
    counts: "Entries",
    name: "id",
    value: "fields",
    appends: true,
    searchable: true,
    orders: ["Oldest first", "Newest first"],
  },
  hyperloglog: { counts: "Estimated count", name: "element" },
};

export const contentOf = (sibling) => sibling.value ?? { base64: sibling.value_base64 };

/** Identifies a member across reads. */
export const memberId = (member) => `member ${member.id ?? escaped(member.name)}`;

/** Such as "field visits", or "element 3". */
export const memberLabel = (type, { name }) =>
  `${{ list: "element", stream: "entry" }[type] ?? TYPES[type].name} ${shown(name) || "(empty)"}`;
