// The form for a bucket's properties.

import { get, segment } from "./api.js";
import { PROPERTIES } from "./bucket-properties.js";
import { perform, unsent } from "./confirm.js";
import { byId, h, say, show } from "./dom.js";
import { shown } from "./names.js";
import { commandRequest } from "./redis.js";
import { sizeSetting } from "./usage.js";

const DROP_LABEL = "Keep only the latest sibling of each key (drop_siblings)";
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
  byId("bucket-fields").addEventListener("change", ({ target }) => {
    if (target.id === "bucket-field-conflicts" && dropChoice()) dropChoice().hidden = target.value === "siblings";
  });
  byId("bucket-form").addEventListener("submit", (event) => {
    event.preventDefault();
    (loaded && !byId("bucket-save").disabled ? save : loadBucket)();
  });
}

/** The label of the checkbox that lets a change of `conflicts` drop siblings, if the bucket can have any. */
const dropChoice = () => byId("bucket-fields").querySelector("#bucket-drop");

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
    properties.conflicts === "siblings" &&
      h("label", { class: "check", id: "bucket-drop", hidden: true }, h("input", { type: "checkbox" }), DROP_LABEL),
  );
  byId("bucket-save").disabled = false;
}

function field({ name, kind, choices }, value) {
  const id = `bucket-field-${name}`;
  const options = { choice: choices, flag: [...(value ? [] : [""]), "false", "true"] }[kind];
  const option = (choice) => h("option", { value: choice, selected: choice === value }, choice || "default");
  if (options) return h("select", { id }, options.map(option));
  if (kind === "size") return h("input", { id, size: 12, placeholder: "such as 20GB", value });
  // A field of the type "number" would turn a typing error into an empty value, which resets the property.
  return h("input", { id, size: kind === "names" ? 20 : 10, placeholder: "default", value });
}

function save() {
  const { bucket, properties } = loaded;
  const changes = Object.entries(properties)
    .map(([name, value]) => [name, byId(`bucket-field-${name}`)?.value.trim() ?? String(value)])
    .filter(([name, text]) => text !== String(properties[name]));
  if (!changes.length) return say(byId("bucket-result"), "No change.");
  const words = changes.map(([name, text]) => `${name}=${text || "default"}`);
  if (dropChoice()?.hidden === false && dropChoice().control.checked) words.push("drop_siblings=true");
  const { preview, commit } = commandRequest(["KV.BUCKET", bucket, ...words]);
  const names = changes.map(([name]) => name);
  return perform(byId("bucket-result"), {
    preview,
    commit: (confirmed) => checkUnchanged({ bucket, properties }, names).then(() => commit(confirmed)),
    question: "Change this bucket?",
    subject: `${shown(bucket)}: ${words.join(" ")}`,
    action: "Change the bucket",
    check: "View the bucket again.",
    async done({ reply }) {
      await get(`/v1/buckets/${segment(bucket)}`).then(draw, () => {});
      return JSON.parse(reply).becomes ? "The change has begun. The Cluster view shows its progress." : "Changed.";
    },
  });
}

/** Throw if one of the properties `names` differs from what the form was filled with. A second attempt then passes. */
async function checkUnchanged({ bucket, properties }, names) {
  const now = settings((await get(`/v1/buckets/${segment(bucket)}`).catch(unsent)).properties);
  const changed = names.filter((name) => now[name] !== properties[name]);
  for (const name of changed) properties[name] = now[name];
  const found = changed.map((name) => `${name}=${now[name]}`).join(", ");
  if (found) throw new Error(`another client has set ${found}. Change the bucket again to replace that`);
}
