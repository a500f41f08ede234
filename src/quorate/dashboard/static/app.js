// The page as a whole: the view that the address names, and one poll at a time of the node that served it.

import { drawActivity } from "./activity.js";
import { get } from "./api.js";
import { openData, setUpBrowser } from "./browser.js";
import { drawBuckets, setUpBuckets } from "./buckets.js";
import { byId, clock, say } from "./dom.js";
import { drawHealing } from "./healing.js";
import { drawHealth, drawUnknownHealth } from "./health.js";
import { drawHistory, setUpHistory } from "./history.js";
import { drawLocal } from "./local.js";
import { drawMembers, drawTransfer, members, setUpMembership } from "./membership.js";
import { unescaped } from "./names.js";
import { drawNodes } from "./nodes.js";
import { drawRegions } from "./regions.js";
import { followRing, setUpRing } from "./ring.js";
import { drawStaleness } from "./staleness.js";
import { setUpTables } from "./tables.js";

const POLL_MS = 1000;
const VIEWS = ["overview", "data", "activity", "buckets", "cluster"];
const FORMER_VIEWS = { inspect: "data", membership: "cluster" };
const NO_ADMIN = "Only admins can see the cluster. The Data view shows the buckets that you may read.";
let settings = null;
let lostAt = null;
let wake = () => {};

function route() {
  const [name, ...rest] = location.hash.slice(1).split("/");
  return { view: VIEWS.includes(name) ? name : FORMER_VIEWS[name] ?? VIEWS[0], names: rest.map(unescaped) };
}

function showView() {
  const { view, names } = route();
  for (const name of VIEWS) byId(`view-${name}`).hidden = name !== view;
  for (const link of document.querySelectorAll("nav a")) link.ariaCurrent = link.hash === `#${view}` ? "page" : null;
  if (view === "buckets") drawBuckets().catch((error) => say(byId("bucket-result"), error.message, true));
  if (view === "data") openData(...names);
  wake();
}

async function poll() {
  const [cluster, transfers] = await Promise.all([get("/v1/cluster"), get("/v1/cluster/transfers")]);
  if (settings?.ring.version !== cluster.ring_version) {
    const [ring, buckets] = await Promise.all([get("/v1/cluster/ring"), get("/v1/buckets?configured=true")]);
    settings = { ring, buckets };
  }
  byId("cluster-line").textContent = `cluster ${cluster.cluster_id} · through ${cluster.seen_by}`;
  drawHealth(cluster, transfers, settings.buckets);
  followRing(settings.ring, cluster);
  drawNodes(cluster);
  drawRegions(cluster.regions);
  drawHealing(cluster.members);
  drawTransfer(transfers);
  const { view } = route();
  if (view === "overview") await Promise.all([drawHistory(cluster), drawLocal()]);
  if (view === "activity") await drawActivity();
  if (view === "cluster") {
    drawStaleness(performance.now());
    drawMembers(await members(), cluster.partitions);
  }
}

/** Poll while the page is visible. It ends if the user is no admin, since each refusal goes to the audit log. */
async function run() {
  for (;;) {
    try {
      if (!document.hidden) {
        await poll();
        lostAt = null;
        connection("live", "live");
      }
    } catch (error) {
      if (error.status === 403) return showNoAdmin();
      lostAt ??= Date.now();
      connection("lost", `${error.message} since ${clock(lostAt)}`);
      drawUnknownHealth("This node does not answer", "The figures below are out of date. Open the console of another node.");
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
  for (const link of document.querySelectorAll("nav a")) link.hidden = link.hash !== "#data";
  if (route().view !== "data") location.hash = "#data";
}

function connection(state, text) {
  const line = byId("connection");
  if (line.textContent === text) return; // A screen reader would repeat it.
  line.dataset.state = state;
  line.textContent = text;
}

function onKey(event) {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.closest("input, textarea, select, dialog")) return;
  event.preventDefault();
  if (route().view !== "data") {
    history.pushState(null, "", "#data");
    showView();
  }
  (byId("table-view").hidden ? byId("search-prefix") : byId("query-keys").querySelector("input"))?.focus();
}

setUpBrowser();
setUpBuckets();
setUpHistory();
setUpMembership();
setUpRing();
setUpTables();
byId("skip").addEventListener("click", (event) => {
  event.preventDefault(); // The address names the view.
  byId("main").focus();
});
addEventListener("hashchange", showView);
addEventListener("keydown", onKey);
showView();
run();
