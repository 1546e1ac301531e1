// The frame of the page: shows the view that the address names (#/jobs/<id>?…), who is logged in, and which server answers.
// All modules are loaded at the start, since the server that has them may die.

import { askView } from "./ask.js";
import { auditView } from "./audit.js";
import { catalogView } from "./browse.js";
import { clusterView } from "./cluster.js";
import { check, connection, HOME } from "./connection.js";
import { driverLogView, sparkUiView } from "./diagnostics.js";
import { tell } from "./dialogs.js";
import { fill, h, update } from "./dom.js";
import { drillsView } from "./drills.js";
import { problem } from "./errors.js";
import { jobView } from "./job.js";
import { jobsView } from "./jobs.js";
import { runView } from "./run.js";
import { schedulesView } from "./schedules.js";
import { sessionsView } from "./sessions.js";
import { streamsView } from "./streams.js";
import { closeAllTabs } from "./tabs.js";
import { teamsView } from "./teams.js";
import { createToken, forget, identify, loginView, may, user } from "./user.js";
import { button, nothing, pill, row, warning } from "./widgets.js";

// A view gets { id, query, signal } and returns its elements; `signal` tells that it is left. It needs one of its permissions.
const VIEWS = [
  { name: "cluster", title: "Cluster", needs: ["cluster:read", "contexts:read"], show: clusterView },
  { name: "ask", title: "Query", needs: ["jobs:start", "jobs:query"], show: askView },
  { name: "catalog", title: "Catalog", needs: ["jobs:start", "jobs:query"], show: catalogView },
  { name: "run", title: "Run", needs: ["jobs:start", "binaries:read", "binaries:upload"], show: runView },
  { name: "jobs", title: "Jobs", needs: ["jobs:read"], show: (place) => (place.id ? jobView(place) : jobsView(place)) },
  { name: "schedules", title: "Schedules", needs: ["jobs:read"], show: schedulesView },
  { name: "sessions", title: "Sessions", needs: ["jobs:read"], show: sessionsView },
  { name: "teams", title: "Teams", needs: ["contexts:read", "binaries:read", "jobs:read", "data:read"], show: teamsView },
  { name: "drills", title: "Drills", needs: ["cluster:read"], show: drillsView },
  { name: "audit", title: "Audit", needs: ["cluster:read"], show: auditView },
  { name: "streams", title: "Streams", needs: ["contexts:read"], show: streamsView, unlisted: true },
  { name: "driver-log", title: "Driver log", needs: ["contexts:read"], show: driverLogView, unlisted: true },
  { name: "spark-ui", title: "Spark UI", needs: ["contexts:read"], show: sparkUiView, unlisted: true },
];

const main = document.querySelector("main");
let visit = new AbortController();

async function show() {
  visit.abort();
  const { signal } = (visit = new AbortController());
  const [, name, id, query] = /^#?\/?([^/?]*)\/?([^?]*)(.*)/.exec(location.hash);
  const allowed = VIEWS.filter((view) => !view.unlisted && view.needs.some(may) && (view.name !== "teams" || user.team));
  const view = VIEWS.find((each) => each.name === name) ?? allowed[0];
  showFrame(allowed, view);
  fill(main, h("p.waiting", "Loading …"));
  const content = await contentOf(view, { id, query: Object.fromEntries(new URLSearchParams(query)), signal }).catch(problem);
  if (signal.aborted) return;
  fill(main, content);
  (main.querySelector("[autofocus]") ?? main).focus({ preventScroll: true });
}

async function contentOf(view, place) {
  if (!user) return loginView(enter);
  if (!view) return nothing("You do not have permission to use any view. Contact your cluster administrator.");
  if (!view.needs.some(may))
    return nothing(`The ${view.title} view requires the permission ${view.needs.join(" or ")}, which you do not have.`);
  return view.show(place);
}

function showFrame(allowed, shown) {
  document.title = `${user && shown ? shown.title : "Welcome"} · Spark job server`;
  document.querySelectorAll("dialog").forEach((dialog) => dialog.close());
  const link = (view) => h("a", { href: `#/${view.name}`, "aria-current": view === shown && "page" }, view.title);
  update(document.getElementById("views"), allowed.map(link));
  const newToken = row(button("Create API token", createToken));
  const permissions = () => tell(`Permissions of ${user.name}`, row(user.permissions.map((each) => pill(each))), newToken);
  const ownLogin = sessionStorage.getItem("authorization"); // else a proxy or the browser sends one
  fill(
    document.getElementById("user"),
    user?.name && row(button(user.name, permissions, { class: "quiet" }), ownLogin && button("Log out", logOut)),
  );
}

function showConnection() {
  const { base, lost } = connection;
  const other = h("a", { href: base + location.hash }, new URL(base).host);
  main.classList.toggle("outdated", lost);
  update(
    document.getElementById("connection"),
    lost
      ? h("p.message.bad", "No server is responding, so the data shown may be out of date. Reconnecting …")
      : base !== HOME && warning(`${location.host} stopped responding. The web UI switched to `, other, "."),
  );
  for (const link of document.querySelectorAll("footer a")) link.href = base + (link.dataset.path ??= link.getAttribute("href"));
}

async function enter() {
  await check(); // learns of the other servers
  show();
}

/** Whether the user is no longer a member of the team that this tab has selected. */
const leftTeam = (error) => error.status === 403 && sessionStorage.getItem("team");

function logOut() {
  closeAllTabs();
  forget();
  sessionStorage.removeItem("team");
  show();
}

connection.addEventListener("change", showConnection);
connection.addEventListener("unknown", () => user && logOut());
identify()
  .then(enter, (error) => (error.status === 401 || leftTeam(error) ? logOut() : fill(main, problem(error))))
  .then(() => addEventListener("hashchange", show));
