// The long jobs and background tasks of all nodes. Nodes on which a task looks the same share a row.

import { byId, duration, h, rate, size, table } from "./dom.js";
import { byHost, namesText } from "./hosts.js";

const LEVELS = { failing: "error", stopped: "warning", running: "good", scheduled: "good" };

/** Errors come first, then progress. Running and scheduled rank alike, or rows would jump at every refresh. */
const rank = (task) =>
  task.state === "failing" ? 0 : task.errors ? 1 : task.progress ? 2 : task.state === "idle" ? 4 : 3;

/** A job may have finished a part of a partition. */
const count = (value) => value.toLocaleString("en", { maximumFractionDigits: 2 });

function jobRow(job) {
  const inBytes = job.unit === "bytes";
  const amounts = [job.done, job.total].filter((one) => one !== null).map(inBytes ? size : count);
  const bar = h("progress", { max: job.total || 1, value: job.total ? job.done : 0, "aria-hidden": "true" });
  return h(
    "tr",
    {},
    h("th", { scope: "row" }, `${job.name} ${job.subject}`),
    h("td", {}, job.node),
    h("td", { class: "limit" }, bar, amounts.join(" of "), !inBytes && ` ${job.unit}`),
    h("td", {}, `${(inBytes ? size : rate)(job.rate_per_s)}/s`),
    h("td", {}, duration(job.seconds_left)),
  );
}

/** Fill the table `parent` with `jobs`, and return it. */
export function jobTable(parent, jobs) {
  table(parent, ["job", "node", "done", "rate", "time left"], jobs.map(jobRow));
  return parent;
}

export function drawJobs(members) {
  const jobs = members.flatMap(({ name, report }) => (report.jobs ?? []).map((job) => ({ ...job, node: name })));
  jobs.sort((one, other) => one.name.localeCompare(other.name));
  byId("jobs-card").hidden = !jobs.length;
  jobTable(byId("jobs"), jobs);
}

export function drawTasks(members) {
  const alike = new Map();
  for (const { name, report } of members) {
    for (const task of report.tasks ?? []) {
      const error = task.errors ? `${duration(task.last_error_s_ago)} ago: ${task.last_error}` : "";
      const key = JSON.stringify([task.name, task.state, task.progress, error]);
      if (!alike.has(key)) alike.set(key, { ...task, error, nodes: [] });
      alike.get(key).nodes.push(name);
    }
  }
  const rows = [...alike.values()].sort((one, other) => rank(one) - rank(other) || one.name.localeCompare(other.name));
  table(
    byId("tasks"),
    ["task", "nodes", "state", "progress", "last error"],
    rows.map((row) =>
      h(
        "tr",
        {},
        h("th", { scope: "row" }, row.name),
        h("td", { class: "text" }, namesText(members, row.nodes)),
        h("td", { class: "state", data: { level: LEVELS[row.state] ?? "" } }, row.state),
        h("td", { class: "text" }, row.progress || "–"),
        h("td", { class: "text" }, row.error || "–"),
      ),
    ),
  );
  const missing = members.filter(({ report }) => !report.tasks);
  const names = (some) =>
    namesText(
      members,
      some.map((one) => one.name),
    );
  const why = (report) => (report.version ? `Quorate ${report.version} does not report tasks` : report.reason);
  byId("tasks-note").textContent = byHost(missing)
    .map(({ workers }) => `Not shown: ${names(workers)} (${why(workers[0].report)}).`)
    .join(" ");
}
