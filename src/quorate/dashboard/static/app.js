// The page as a whole: the view that the address names, and one poll at a time of the node that served it.

import { drawActivity } from "./activity.js";
import { get } from "./api.js";
import { openData, setUpBrowser } from "./browser.js";
import { setUpBuckets } from "./buckets.js";
import { openCommands, setUpCommands } from "./commands.js";
import { byId, clock } from "./dom.js";
import { explainFaults } from "./experiments.js";
import { refresh } from "./follow.js";
import { drawHealing } from "./healing.js";
import { drawHealth, drawUnknownHealth } from "./health.js";
import { drawHistory, setUpHistory } from "./history.js";
import { drawIndexes } from "./indexes.js";
import { drawLinks } from "./links.js";
import { drawLocal, fetchCluster, isLocal, setUpLocal } from "./local.js";
import { drawMembers, drawTransfer, members } from "./membership.js";
import { unescaped } from "./names.js";
import { drawNetwork } from "./network.js";
import { drawNodes } from "./nodes.js";
import { drawRegions } from "./regions.js";
import { followRing, setUpRing } from "./ring.js";
import { drawStaleness } from "./staleness.js";
import { setUpTables } from "./tables.js";
import { drawJobs, drawTasks } from "./tasks.js";
import { drawBucketUsage, recentUsage } from "./usage.js";
import { drawUsers, setUpLogout } from "./users.js";
import { followWalk, nodeCutByWalk, setUpWalk } from "./walk.js";

const POLL_MS = 1000;
const LATE_MS = 4000;
const TOP_BUCKETS = 4;
const VIEWS = ["overview", "data", "commands", "activity", "buckets", "users", "cluster"];
const FORMER_VIEWS = { inspect: "data", membership: "cluster" };
const NO_ADMIN = "Only admins can see the cluster. The Data view shows the buckets that you may read.";
let settings = null;
let lostAt = null;
let isLoggedOut = false;
let wake = () => {};

function route() {
  const [name, ...rest] = location.hash.slice(1).split("/");
  return { view: VIEWS.includes(name) ? name : (FORMER_VIEWS[name] ?? VIEWS[0]), names: rest.map(unescaped) };
}

function showView() {
  if (isLoggedOut) return;
  const { view, names } = route();
  for (const name of VIEWS) byId(`view-${name}`).hidden = name !== view;
  for (const link of document.querySelectorAll("nav a")) link.ariaCurrent = link.hash === `#${view}` ? "page" : null;
  if (view === "buckets") refresh();
  if (view === "data") openData(...names);
  if (view === "commands") openCommands();
  wake();
}

async function poll() {
  const [status, transfers, usage] = await Promise.all([fetchCluster(), get("/v1/cluster/transfers"), recentUsage()]);
  const cluster = isLocal() ? explainFaults(status, nodeCutByWalk()) : status;
  if (settings?.ring.version !== cluster.ring_version) {
    const [ring, buckets] = await Promise.all([get("/v1/cluster/ring"), get("/v1/buckets?configured=true")]);
    settings = { ring, buckets };
  }
  byId("cluster-line").textContent = `cluster ${cluster.cluster_id.slice(0, 8)} · through ${cluster.seen_by}`;
  byId("cluster-line").title = cluster.cluster_id;
  const { level } = drawHealth(cluster, transfers, settings.buckets, isLocal(), usage);
  drawBucketUsage(byId("top-buckets"), usage.slice(0, TOP_BUCKETS));
  const down = cluster.members.filter((member) => member.report.state !== "up").length;
  const { faults } = cluster.network;
  const state = faults.every(({ kind }) => kind === "stopped") ? "down" : "out of reach";
  const fault = faults.every(({ isRequested }) => isRequested) ? "fault on purpose" : "network fault";
  const trouble = down ? `${down} of ${cluster.members.length} ${state}` : faults.length && fault;
  if (trouble) connection(level === "error" ? "outage" : "degraded", trouble);
  else connection(...(level === "error" ? ["outage", "needs attention"] : ["live", "live"]));
  followRing(settings.ring, cluster);
  drawJobs(cluster.members);
  drawNodes(cluster);
  drawRegions(cluster.regions);
  drawLinks(cluster.links);
  drawHealing(cluster.members);
  drawTransfer(transfers, cluster.members);
  const { view } = route();
  if (view === "overview" && isLocal()) {
    followWalk(cluster);
    drawLocal(cluster);
  }
  if (view === "overview") await drawHistory(cluster);
  if (view === "activity") await drawActivity();
  if (view === "buckets") drawIndexes(cluster.ring_version);
  if (view === "users") await drawUsers(cluster.ring_version);
  if (view === "cluster") {
    drawNetwork(cluster);
    drawTasks(cluster.members);
    drawStaleness(performance.now());
    drawMembers(await members(), cluster, transfers.plan, settings.buckets);
  }
}

/** Poll while the page is visible. It ends if the user is no admin, since each refusal goes to the audit log. */
async function run() {
  while (!isLoggedOut) {
    // A paused or overloaded node leaves the request open, long before it times out.
    const late = setTimeout(() => lostAt ?? connection("late", "waiting for an answer"), LATE_MS);
    try {
      if (!document.hidden) {
        await poll();
        lostAt = null;
      }
    } catch (error) {
      if (isLoggedOut) return;
      if (error.status === 403) return showNoAdmin();
      lostAt ??= Date.now();
      connection("lost", `${error.message} since ${clock(lostAt)}`);
      drawUnknownHealth(
        "This node does not answer",
        "The figures below are out of date. Open the dashboard of another node.",
      );
    } finally {
      clearTimeout(late);
    }
    await new Promise((resolve) => {
      wake = resolve;
      setTimeout(resolve, POLL_MS);
    });
  }
}

function showNoAdmin() {
  connection("limited", "not an admin");
  drawUnknownHealth("You are not an admin", NO_ADMIN);
  for (const link of document.querySelectorAll("nav a")) link.hidden = !["#data", "#commands"].includes(link.hash);
  if (!["data", "commands"].includes(route().view)) location.hash = "#data";
}

function connection(state, text) {
  const line = byId("connection");
  line.dataset.state = state;
  if (line.textContent !== text) line.textContent = text; // A screen reader would repeat it.
}

function onKey(event) {
  if (
    isLoggedOut ||
    event.key !== "/" ||
    event.ctrlKey ||
    event.metaKey ||
    event.target.closest("input, textarea, select, dialog")
  )
    return;
  event.preventDefault();
  if (route().view !== "data") {
    history.pushState(null, "", "#data");
    showView();
  }
  (byId("table-view").hidden ? byId("search-prefix") : byId("query-keys").querySelector("input"))?.focus();
}

setUpBrowser();
setUpBuckets();
setUpCommands();
setUpHistory();
setUpLocal(() => wake());
setUpLogout(() => {
  isLoggedOut = true;
});
setUpRing();
setUpTables();
setUpWalk(() => wake());
byId("skip").addEventListener("click", (event) => {
  event.preventDefault(); // The address names the view.
  byId("main").focus();
});
addEventListener("hashchange", showView);
addEventListener("keydown", onKey);
showView();
run();
