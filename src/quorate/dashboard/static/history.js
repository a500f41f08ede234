// The last hour: current figures, charts, recent events and backups. The nodes keep it, so it survives a reload.

import { get } from "./api.js";
import { addChart } from "./charts.js";
import { byId, clock, counted, duration, fact, h, milliseconds, number, prose, show, size, sum, table } from "./dom.js";
import { lastBackupS } from "./health.js";
import { byHost, hostRows, namesText } from "./hosts.js";
import { recoveryNote } from "./recovery.js";

const STEP_MS = 5000;
const HOUR_MS = 3600000;
const OVERLAP_MS = 30000;
const EVENTS_MAX = 1000; // When a host of eight stops, the 16 other workers log 256 lines.
const RANGES = [5, 15, 60];

const total = (field) => (points) => sum(points.map((point) => point[field]));
const worst = (field) => (points) =>
  points.reduce((most, point) => (point[field] === null ? most : Math.max(most ?? 0, point[field])), null);
const line = (label, colour, of) => ({ label, colour, of });
const compact = (value) => value.toLocaleString("en", { notation: "compact", maximumSignificantDigits: 3 });
const CHARTS = [
  {
    title: "Requests per second",
    format: compact,
    least: 4,
    series: [
      line("gets", "c0", total("gets_per_s")),
      line("puts", "c2", total("puts_per_s")),
      line("failed", "bad", total("failures_per_s")),
    ],
  },
  {
    title: "Get latency, slowest node",
    format: milliseconds,
    series: [line("p50", "c0", worst("get_p50_ms")), line("p99", "c3", worst("get_p99_ms"))],
  },
  {
    title: "Put latency, slowest node",
    format: milliseconds,
    series: [line("p50", "c2", worst("put_p50_ms")), line("p99", "c3", worst("put_p99_ms"))],
  },
  { title: "Hints to deliver", format: compact, least: 4, series: [line("hints", "c1", total("hints"))] },
  {
    title: "Processor, busiest node",
    format: (cores) => `${Number((100 * cores).toFixed(1))} %`,
    least: 0.1,
    series: [line("of one core", "c4", worst("cores"))],
  },
  {
    title: "Data and memory, all nodes",
    format: (bytes) => size(bytes).replace(".0", ""),
    binary: true,
    series: [line("data", "c0", total("data_bytes")), line("memory", "c7", total("memory_bytes"))],
  },
];

const points = new Map(); // Time → node → point. Those of a node that stops stay.
let events = new Map();
let painters = [];
let chosenMinutes = null;
let nowMs = 0;
let resumeMs = 0; // The next request asks for the history from about this time.
const answeredMs = new Map(); // When each node last sent its history.
let askedMs = -Infinity;

export function setUpHistory() {
  painters = CHARTS.map((chart) => addChart(byId("charts"), chart));
  show(
    byId("ranges"),
    RANGES.map((minutes) =>
      h(
        "button",
        {
          type: "button",
          id: `range-${minutes}`,
          on: {
            click: () => {
              chosenMinutes = minutes;
              drawCharts();
            },
          },
        },
        minutes < 60 ? `${minutes} min` : "1 hour",
      ),
    ),
  );
}

export async function drawHistory(cluster) {
  if (performance.now() - askedMs >= STEP_MS / 2) {
    const found = await get(`/v1/cluster/history?since_ms=${Math.max(0, resumeMs - OVERLAP_MS)}`);
    askedMs = performance.now();
    take(found);
    drawCharts();
    drawEvents();
    drawBackups(found, cluster);
  }
  drawTiles(cluster);
}

function take(found) {
  nowMs = found.unix_ms;
  // A node that has missed earlier requests has a gap, which would lower the sums. The next request fills it.
  const gapsMs = Object.keys(found.nodes).map((node) => answeredMs.get(node) ?? 0);
  resumeMs = Math.min(nowMs, ...gapsMs.filter((fromMs) => fromMs < resumeMs - OVERLAP_MS));
  for (const [node, history] of Object.entries(found.nodes)) {
    answeredMs.set(node, nowMs);
    for (const point of history.points)
      points.set(point.unix_ms, (points.get(point.unix_ms) ?? new Map()).set(node, point));
    for (const event of history.events) events.set(`${node} ${event.unix_ms} ${event.text}`, { ...event, node });
  }
  for (const time of points.keys()) if (time < nowMs - HOUR_MS) points.delete(time);
  events = new Map([...events].sort(([, one], [, other]) => other.unix_ms - one.unix_ms).slice(0, EVENTS_MAX));
}

/** The times of all steps so far. The newest one counts when every node has had a second to measure it. */
function steps() {
  const last = Math.min(nowMs - 1000, Math.max(...points.keys()));
  const times = [];
  for (let time = Math.min(...points.keys()); time <= last; time += STEP_MS) times.push(time);
  return times;
}

const at = (time, of) => (points.has(time) ? of([...points.get(time).values()]) : null);

function drawCharts() {
  const known = steps();
  const minutes = chosenMinutes ?? RANGES.find((one) => one * 60000 >= nowMs - (known[0] ?? nowMs)) ?? RANGES.at(-1);
  for (const one of RANGES) byId(`range-${one}`).ariaPressed = String(one === minutes);
  const fromMs = nowMs - minutes * 60000;
  const times = known.filter((time) => time >= fromMs);
  // A young cluster fills the width, unless the user has chosen a range.
  const beginMs = chosenMinutes ? fromMs : Math.min(nowMs - 60000, times[0] ?? nowMs);
  CHARTS.forEach(({ series }, index) => {
    painters[index](
      times.map((time) => time / 1000),
      series.map(({ of }) => times.map((time) => at(time, of))),
      [beginMs / 1000, nowMs / 1000],
    );
  });
  byId("charts").dataset.points = times.length;
}

function drawTiles({ members }) {
  const last = steps().at(-1);
  show(
    byId("tiles"),
    fact(
      byHost(members).length < members.length ? "Workers up" : "Nodes up",
      `${members.filter((member) => member.report.state === "up").length} of ${members.length}`,
      "tile-nodes",
    ),
    fact("Gets per second", number(at(last, total("gets_per_s")))),
    fact("Puts per second", number(at(last, total("puts_per_s")))),
    fact("Get p99", milliseconds(at(last, worst("get_p99_ms")))),
    fact("Put p99", milliseconds(at(last, worst("put_p99_ms")))),
    fact("Data, all copies", size(sum(members.map((member) => member.report.data_bytes ?? 0)))),
  );
}

/** Nodes that log the same line at about the same time share a row. */
function drawEvents() {
  const rows = [];
  for (const event of events.values()) {
    const row = rows.findLast(
      (one) => one.text === event.text && one.unix_ms - event.unix_ms < STEP_MS && !one.nodes.includes(event.node),
    );
    if (row) row.nodes.push(event.node);
    else rows.push({ ...event, nodes: [event.node] });
  }
  table(
    byId("events"),
    ["time", "level", "nodes", "event"],
    rows.map(({ unix_ms: time, level, nodes, text }) =>
      h(
        "tr",
        { data: { level: level === "critical" ? "error" : level } },
        h("td", { class: "note" }, clock(time)),
        h("td", { class: "state" }, level),
        h(
          "th",
          { scope: "row", title: nodes.sort().join(", ") },
          nodes.length > 3 ? counted(nodes.length, "node") : nodes.join(", "),
        ),
        h("td", { class: "text wide" }, prose(text)),
      ),
    ),
    "The nodes have logged nothing.",
  );
}

function drawBackups({ nodes, missing }, cluster) {
  show(byId("recovery-note"), recoveryNote(cluster));
  const lastS = lastBackupS(cluster);
  const parts = Object.entries(nodes)
    .filter(([, { backup }]) => backup)
    .map(([node, { backup }]) => ({ name: node, ...backup }));
  if (!parts.length) {
    show(
      byId("backup-note"),
      prose(
        `${lastS ? `The last good backup began ${duration(Math.max(0, nowMs / 1000 - lastS))} ago.` : "No backup is recorded."} \`quorate backup\` takes one, and lists earlier ones.`,
      ),
    );
    show(byId("backups"));
    return;
  }
  const id = parts
    .map((part) => part.id)
    .sort()
    .at(-1);
  const begunMs = Date.parse(id.replace(/(....)(..)(..)T(..)(..)(..)/, "$1-$2-$3T$4:$5:$6"));
  // Count no parts: a node that is down, or has restarted, does not report the one that it wrote.
  const states = parts.filter((part) => part.id === id).map((part) => part.state);
  let outcome = "is not confirmed as complete";
  if (lastS * 1000 >= begunMs) outcome = "is complete";
  else if (states.includes("failed")) outcome = "has failed";
  else if (states.some((state) => state !== "done")) outcome = "is running";
  show(
    byId("backup-note"),
    prose(`\`${id}\` began ${duration(Math.max(0, nowMs - begunMs) / 1000)} ago, and ${outcome}.`),
    missing.length > 0 && ` The table leaves out ${namesText(cluster.members, missing)}, which did not answer.`,
  );
  table(
    byId("backups"),
    ["node", "state", "size", "took"],
    hostRows("backups", parts, {
      row: (heading, _, workers) => backupRow(heading, workers, id),
      isTroubled: (part) => part.state === "failed" || part.id !== id,
      redraw: () => drawBackups({ nodes, missing }, cluster),
    }),
  );
}

/** The row of a host's `parts` of the backup `id`. It has the state of the worst one. */
function backupRow(heading, parts, id) {
  const part =
    parts.find((one) => one.state === "failed") ??
    parts.find((one) => one.state !== "done" || one.id !== id) ??
    parts[0];
  return h(
    "tr",
    { data: { state: part.state } },
    heading,
    h(
      "td",
      { class: part.reason ? "state text" : "state" },
      part.state,
      part.id !== id && ` (${part.id})`,
      part.reason && `: ${part.reason}`,
    ),
    h("td", {}, size(total("total_bytes")(parts))),
    h("td", {}, duration(worst("seconds")(parts))),
  );
}
