// The form for a bucket's properties.

import { get, segment, send } from "./api.js";
import { lossesOf } from "./bucket-losses.js";
import { PROPERTIES } from "./bucket-properties.js";
import { confirmed } from "./confirm.js";
import { byId, h, say, show } from "./dom.js";
import { refresh } from "./follow.js";
import { failureText } from "./outcome.js";
import { sizeSetting } from "./usage.js";

let loaded = null;

/** The properties as a person sets them. */
export function settings(properties) {
  const entries = Object.values(PROPERTIES).map(({ name, kind, choices, default: usual }) => {
    const unset = { choice: choices[0], flag: usual === "`false`" ? false : "" }[kind] ?? "";
    return [name, kind === "size" ? sizeSetting(properties[name]) : (properties[name] ?? unset)];
  });
  return { ...Object.fromEntries(entries), ...(properties.every_region && { w: "each" }) };
}

export function setUpBucketForm() {
  byId("bucket-load").addEventListener("click", () => loadBucket());
  byId("bucket-name").addEventListener("input", () => {
    byId("bucket-save").disabled = true;
  });
  byId("bucket-name").addEventListener("keydown", (event) => {
    if (event.key === "Enter" && byId("bucket-save").disabled) loadBucket(); // A disabled button blocks the submission.
  });
  byId("bucket-form").addEventListener("submit", (event) => {
    event.preventDefault();
    (loaded && !byId("bucket-save").disabled ? save : loadBucket)();
  });
}

export async function loadBucket(name = byId("bucket-name").value) {
  if (!name) return;
  byId("bucket-name").value = name;
  try {
    draw(await get(`/v1/buckets/${segment(name)}`));
    say(byId("bucket-result"), "");
  } catch (error) {
    say(byId("bucket-result"), error.message, true);
  }
}

function draw({ bucket, properties: found }) {
  const properties = settings(found);
  loaded = { bucket, properties };
  show(
    byId("bucket-fields"),
    Object.values(PROPERTIES)
      .filter(({ name }) => name !== "regions" || properties.regions)
      .map((one) => h("label", {}, one.label, field(one, String(properties[one.name])))),
  );
  byId("bucket-save").disabled = false;
}

function field({ name, kind, choices, lowest }, value) {
  const id = `bucket-field-${name}`;
  const options = { choice: choices, flag: [...(value ? [] : [""]), "false", "true"] }[kind];
  const option = (choice) => h("option", { value: choice, selected: choice === value }, choice || "default");
  if (options) return h("select", { id }, options.map(option));
  if (kind === "size") return h("input", { id, size: 12, placeholder: "such as 20GB", value });
  if (kind === "names" || choices.includes(value)) return h("input", { id, type: "text", value });
  return h("input", { id, type: "number", min: lowest, value });
}

/** The JSON value of a field's text. An empty field resets its property. */
function parse({ kind }, text) {
  if (kind === "flag") return text === "true";
  return kind !== "names" && /^\d+$/.test(text) ? Number(text) : text || null;
}

async function save() {
  const changes = {};
  for (const [name, value] of Object.entries(loaded.properties)) {
    const text = byId(`bucket-field-${name}`)?.value ?? String(value);
    if (text !== String(value)) changes[name] = parse(PROPERTIES[name], text.trim());
  }
  if (!Object.keys(changes).length) return say(byId("bucket-result"), "No change.");
  try {
    const { bucket, properties } = loaded;
    const losses = await lossesOf(bucket, properties, changes).catch(unsent);
    const question = { question: "Change this bucket?", subject: bucket, notes: losses, action: "Change the bucket" };
    if (losses.length && !(await confirmed(question))) return;
    await checkUnchanged(loaded, Object.keys(changes));
    draw(await send("PUT", `/v1/buckets/${segment(bucket)}`, changes));
    say(byId("bucket-result"), "Changed.");
    refresh();
  } catch (error) {
    say(byId("bucket-result"), failureText(error, "View the bucket again."), true);
  }
}

/** Throw if one of the properties `names` differs from what the form was filled with. A second attempt then passes. */
async function checkUnchanged({ bucket, properties }, names) {
  const now = settings((await get(`/v1/buckets/${segment(bucket)}`).catch(unsent)).properties);
  const changed = names.filter((name) => now[name] !== properties[name]);
  for (const name of changed) properties[name] = now[name];
  const found = changed.map((name) => `${name}=${now[name]}`).join(", ");
  if (found) throw new Error(`another client has set ${found}. Change the bucket again to replace that`);
}

/** A failed read means that the change was not sent, whatever its status. */
function unsent(error) {
  throw new Error(error.message);
}
