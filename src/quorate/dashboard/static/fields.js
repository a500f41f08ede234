// Form fields for stored values. Each is `{area, read, binary}`. A value that a text field would alter or hide is
// edited as base64.

import { h } from "./dom.js";
import { bytesOf } from "./names.js";

export const KEYS_HINT = "Enter saves a single line, and Shift+Enter adds a line. Ctrl+Enter always saves.";
const INVISIBLE = /[\x00-\x08\x0e-\x1f]/;

/** `{text, binary, crlf}`: how a field shows a value. Browsers turn carriage returns into line feeds. */
export function asText(value) {
  const crlf = typeof value === "string" && value.includes("\r\n") && !/\r(?!\n)|(?<!\r)\n/.test(value);
  const binary = typeof value !== "string" || INVISIBLE.test(value) || (!crlf && value.includes("\r"));
  const text = binary
    ? (value.base64 ?? btoa(Array.from(bytesOf(value), (byte) => String.fromCharCode(byte)).join("")))
    : value;
  return { text, binary, crlf };
}

/** A field for a value of any length. */
export function field(value, props) {
  const { text, binary, crlf } = asText(value);
  const area = h("textarea", { spellcheck: "false", ...props });
  area.value = text;
  const read = () =>
    binary ? { base64: area.value.replace(/\s/g, "") } : crlf ? area.value.replaceAll("\n", "\r\n") : area.value;
  return { area, read, binary };
}

/** True if `value` was read from a binary field whose text cannot be decoded. */
export const isBadBase64 = (value) =>
  value?.base64 !== undefined && (value.base64.length % 4 !== 0 || !/^[A-Za-z0-9+/]*={0,2}$/.test(value.base64));

/** A field for one line of text. */
export function lineField(value, props) {
  const area = h("input", { autocomplete: "off", spellcheck: "false", value, ...props });
  return { area, read: () => area.value, binary: false };
}

/** A handler of `keydown` that calls `submit` for the keys in `KEYS_HINT`. */
export const onEnter = (submit) => (event) => {
  const { target } = event;
  if (event.key !== "Enter" || event.isComposing || !target.matches("textarea:not([readonly])")) return;
  if (!event.ctrlKey && !event.metaKey && (event.shiftKey || target.value.includes("\n"))) return;
  event.preventDefault();
  submit();
};

export function form(props, submit, ...children) {
  const element = h("form", props, children);
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    submit();
  });
  element.addEventListener(
    "keydown",
    onEnter(() => element.requestSubmit()),
  );
  return element;
}

/** Run `action`, and keep the user from typing into `element` until it has ended: that text would not be saved. */
export async function whileInert(element, action) {
  const focused = document.activeElement;
  element.inert = true;
  try {
    return await action();
  } finally {
    element.inert = false;
    if (document.activeElement === document.body) focused.focus({ preventScroll: true });
  }
}

export const button = (id, text, click, look = "quiet") =>
  h("button", { type: "button", id, class: look, on: { click } }, text);
