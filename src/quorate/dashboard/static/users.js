// The Users view, and the logout.

import { get, logOut } from "./api.js";
import { byId, h, show, table } from "./dom.js";
import { shown } from "./names.js";

let drawnVersion = null;

export async function drawUsers(ringVersion) {
  if (ringVersion === drawnVersion) return;
  const [{ users }, caller] = await Promise.all([get("/v1/users"), get("/v1/whoami")]);
  const own = caller.password_required ? "configured" : "none: every client has all rights";
  drawnVersion = ringVersion;
  const buckets = (patterns) => h("td", { class: "text mono" }, [...new Set(patterns)].map(shown).join(", ") || "–");
  table(
    byId("user-list"),
    ["user", "admin", "may write", "may read", "passwords"],
    [{ user: "default", admin: true, passwords: own }, ...users].map(
      ({ user, admin, read, write, passwords, flush, monitor }) =>
        h(
          "tr",
          {},
          h("th", { scope: "row" }, user),
          h("td", {}, admin ? "yes" : "no", monitor && ", but monitors", flush === false && ", and may not flush"),
          buckets(admin ? ["*"] : write),
          buckets(admin ? ["*"] : [...write, ...read]),
          h("td", {}, passwords),
        ),
    ),
  );
}

export async function setUpLogout(onLogout) {
  byId("logout").addEventListener("click", async () => {
    onLogout();
    const isDone = await logOut();
    show(
      document.body,
      h(
        "article",
        { id: "logged-out", class: "card logged-out", role: "alert" },
        h("h2", {}, isDone ? "You are logged out" : "The logout has failed"),
        !isDone && h("p", { class: "error" }, "Close the browser to make it forget the password."),
        h("a", { href: "/ui/" }, "Log in again"),
      ),
    );
  });
  const caller = await get("/v1/whoami").catch(() => ({ user: "", password_required: true }));
  byId("caller-name").textContent = caller.user;
  byId("caller").hidden = !(caller.password_required || caller.by_certificate);
  byId("logout").hidden = Boolean(caller.by_certificate); // A page cannot make the browser forget a certificate.
}
