// The attributes of a table's item: as text, and as rows of its editor.

import { h } from "./dom.js";
import { field } from "./fields.js";
import { bytesOf, shown } from "./names.js";

const TYPES = {
  S: "string",
  N: "number",
  B: "binary, base64",
  BOOL: "boolean",
  NULL: "null",
  L: "list",
  M: "map",
  SS: "string set",
  NS: "number set",
  BS: "binary set",
};
const EXAMPLES = {
  BOOL: "true",
  NULL: "true",
  L: '[{"S": "a"}]',
  M: '{"a": {"N": "1"}}',
  SS: '["a"]',
  NS: '["1"]',
  BS: '["YQ=="]',
}; // These types are edited as JSON.

/** An attribute value as short text, without its type. */
export function plain(value, isNested = false) {
  const [[type, content]] = Object.entries(value);
  if (type === "M")
    return `{${Object.entries(content)
      .map(([name, one]) => `${name}: ${plain(one, true)}`)
      .join(", ")}}`;
  if (type === "L") return `[${content.map((one) => plain(one, true)).join(", ")}]`;
  if (Array.isArray(content)) return `<<${content.map((one) => plain({ [type[0]]: one }, true)).join(", ")}>>`;
  return type === "NULL" ? "null" : type === "S" && isNested ? JSON.stringify(content) : String(content);
}

export const typeNameOf = (value) => TYPES[Object.keys(value)[0]];

/** The text in which an attribute value is edited. */
export function sourceOf(value) {
  const [[type, content]] = Object.entries(value);
  return type in EXAMPLES ? JSON.stringify(content) : content;
}

/** `{name, original, element, isEdited, read}`. `name` is null for an added row. `read()` gives the name and the value, which is the same object unless it was edited. */
export function attributeRow(at, name, value, isKey, isNew) {
  const [type] = Object.keys(value);
  const hasName = !isNew || isKey;
  const nameField = h("input", {
    id: `attribute-name-${at}`,
    class: "mono",
    value: shown(name),
    readonly: hasName,
    required: true,
    "aria-label": "Name",
    placeholder: "name",
    spellcheck: "false",
    autocomplete: "off",
  });
  const typeField = h(
    "select",
    { id: `attribute-type-${at}`, disabled: isKey, "aria-label": `Type of ${shown(name)}` },
    Object.entries(TYPES).map(([kind, label]) => h("option", { value: kind, selected: kind === type }, label)),
  );
  const { area, read, binary } = field(sourceOf(value), {
    id: `attribute-value-${at}`,
    rows: 1,
    readonly: isKey && !isNew,
    "aria-label": `Value of ${shown(name)}`,
  });
  const initial = area.value;
  typeField.addEventListener("change", () => {
    area.placeholder = EXAMPLES[typeField.value] ?? "";
  });
  const remove = h(
    "button",
    {
      type: "button",
      class: "danger writes",
      id: `attribute-remove-${at}`,
      "aria-label": `Remove ${shown(name)}`,
      on: { click: () => element.remove() },
    },
    "Remove",
  );
  const element = h(
    "li",
    {},
    nameField,
    typeField,
    h("div", {}, area, binary && h("span", { class: "note" }, "base64")),
    isKey ? h("span", { class: "note" }, "key") : remove,
  );
  const edited = () => {
    const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytesOf(read()));
    try {
      return { [typeField.value]: typeField.value in EXAMPLES ? JSON.parse(text) : text };
    } catch {
      throw new Error(`the value of ${nameField.value} must be JSON, such as ${EXAMPLES[typeField.value]}`);
    }
  };
  const isEdited = () => area.value !== initial || typeField.value !== type;
  return {
    name: hasName ? name : null,
    original: value,
    element,
    isEdited,
    read: () => [hasName ? name : nameField.value, isEdited() ? edited() : value],
  };
}
