// What buckets declare: shown, and changed.

import { get, segment, send } from "./api.js";
import { byId, confirmed, h, say, show, table } from "./dom.js";

const FIELDS = {
  n: ["Replicas (n)", "number"], r: ["Read quorum (r)", "number"], w: ["Write quorum (w)", "number"],
  conflicts: ["Conflicts", ["siblings", "lww", "none"]], ttl: ["TTL in s (0: forever)", "number"],
  durability: ["Durability", ["os", "fsync"]], strict: ["Strict", ["false", "true"]],
  placement: ["Placement", ["spread", "together"]],
};
const FURTHER = { regions: ["Regions", "text"] }; // Shown where it is set.
let loaded = null;

/** The properties as a person sets them. */
const settings = ({ every_region: each, pinned_to: _, placement = "spread", ...others }) => ({ ...others, placement, ...(each && { w: "each" }) });

export function setUpBuckets() {
  byId("bucket-load").addEventListener("click", () => load());
  byId("bucket-name").addEventListener("input", () => { byId("bucket-save").disabled = true; });
  byId("bucket-form").addEventListener("submit", (event) => {
    event.preventDefault();
    (loaded && !byId("bucket-save").disabled ? save : load)();
  });
}

export async function drawBuckets() {
  const { buckets, defaults } = await get("/v1/buckets?configured=true");
  table(byId("bucket-list"), ["bucket", ...Object.keys(FIELDS), ""], buckets.map(({ bucket, properties }) => h(
    "tr", {}, h("th", { scope: "row" }, typeof bucket === "string" ? bucket : `base64 ${bucket.base64}`),
    Object.keys(FIELDS).map((name) => h("td", {}, String(settings(properties)[name]))),
    h("td", {}, typeof bucket === "string" ? h("button", { type: "button", class: "quiet", on: { click: () => load(bucket) } }, "Change") : ""),
  )));
  byId("bucket-defaults").textContent = `All others: ${Object.entries(settings(defaults)).map(([name, value]) => `${name}=${value}`).join(", ")}.`;
}

async function load(name = byId("bucket-name").value) {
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
  show(byId("bucket-fields"), Object.entries({ ...FIELDS, ...FURTHER }).filter(([name]) => name in properties).map(([name, [label, kind]]) => {
    const id = `bucket-field-${name}`;
    const value = String(properties[name]);
    const field = Array.isArray(kind)
      ? h("select", { id }, kind.map((choice) => h("option", { value: choice, selected: choice === value }, choice)))
      : typeof properties[name] === "string" ? h("input", { id, type: "text", required: true, value })
      : h("input", { id, type: "number", min: name === "ttl" ? 0 : 1, required: true, value });
    return h("label", {}, label, field);
  }));
  byId("bucket-save").disabled = false;
}

async function save() {
  const changes = {};
  for (const [name, value] of Object.entries(loaded.properties)) {
    const text = byId(`bucket-field-${name}`)?.value ?? String(value);
    if (text !== String(value)) changes[name] = typeof value === "number" || (name === "w" && text !== "each") ? Number(text) : typeof value === "boolean" ? text === "true" : text;
  }
  const dropsSiblings = changes.conflicts && loaded.properties.conflicts === "siblings";
  if (dropsSiblings && !(await confirmed("Drop all siblings?", "Each key of this bucket keeps only its latest value. The others are lost for good.", "Change the bucket"))) return;
  try {
    draw(await send("PUT", `/v1/buckets/${segment(loaded.bucket)}`, changes));
    say(byId("bucket-result"), Object.keys(changes).length ? "Changed." : "No change.");
    await drawBuckets();
  } catch (error) {
    say(byId("bucket-result"), `Not changed: ${error.message}`, true);
  }
}
