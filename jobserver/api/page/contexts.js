// Contexts: their list, the choice of one, and how they are created, moved and deleted.

import { diagnosticLinks } from "./diagnostics.js";
import { confirm, tell } from "./dialogs.js";
import { fill, h } from "./dom.js";
import { acceleratorProblem } from "./engine.js";
import { bytes, count, duration, path, withQuery } from "./format.js";
import { get, request } from "./requests.js";
import { streamProblems, streamsLink } from "./streams.js";
import { ownerOf } from "./teams.js";
import { heapOf, jobCounts } from "./usage.js";
import { may, user } from "./user.js";
import { button, checkbox, code, field, list, pill, row, select, soft, toneOf } from "./widgets.js";

/** A control named `context`, with a method `choose`. A name that does not run stays chosen: no job goes to another unasked. */
export async function contextChoice(chosen) {
  const names = may("contexts:read") ? await get("contexts") : null;
  const adhoc = may("jobs:start") ? [["", "New context for this job"]] : [];
  const control = names ? select([...names, ...adhoc], names[0], { name: "context" }) : h("input", { name: "context" });
  control.choose = (given) => {
    const name = callersName(given, names ?? []);
    if (names && ![...control.options].some(({ value }) => value === name))
      control.add(new Option(`${name} (not running)`, name));
    control.value = name;
  };
  if (chosen !== undefined) control.choose(chosen);
  return control;
}

/** Where each user has contexts of their own, lists say `ann~shop` for the one that ann's jobs must call `shop`. */
function callersName(stored, names) {
  const prefix = `${user.name?.replaceAll("~", "~~")}~`;
  return names.includes(stored) ? stored : (names.find((name) => prefix + name === stored) ?? stored);
}

export function contextList({ contexts, servers }) {
  return list(
    contexts,
    {
      Context: (context) => [h("strong", context.name), h("div.links", diagnosticLinks(context), streamsLink(context))],
      ...(user.team && may("contexts:read") && { Team: ownerOf }),
      ...(contexts.some(({ domain }) => domain) && { Domain: ({ domain }) => domain ?? pill("none", "warn") }),
      State: (context) => [
        row(stateOf(context), context.trouble && pill("degraded", "bad"), streamProblems(context)),
        context.keptAwakeBy?.length > 0 && h("small", `Kept awake by ${context.keptAwakeBy.join("; ")}`),
        acceleratorProblem(context.data?.accelerator),
      ],
      ...(contexts.some(({ load }) => load) && { Jobs: jobCounts, Memory: heapOf }),
      Server: ({ owner, epoch }) => [owner ?? "none", " ", h("small", `epoch ${epoch}`)],
      Standbys: ({ standbys }) => (standbys.length ? row(standbys.map(standbyOf)) : soft("none")),
      "": (context) =>
        actionsOf(
          context,
          servers.filter(({ id, state }) => state === "alive" && id !== context.owner),
        ),
    },
    "No contexts are running.",
  );
}

function stateOf({ state, asleep }) {
  if (asleep) return h("span", { title: "The context has no driver. The next job wakes it." }, pill("asleep"));
  return pill(state, state === "RUNNING" ? "good" : undefined);
}

const READINESS = { hot: "A driver has the data loaded", warm: "A driver is running", cold: "A driver must be started first" };

function standbyOf({ server, mode, rehearsed, replica }) {
  if (replica) {
    const [lag, share] = [`${replica.lag.toFixed(1)} s`, `${Math.round(100 * replica.share)}%`];
    const title = `Queries answered in the last minute: ${replica.queries}. Despite a lag, its results are current.`;
    const state = rehearsed ? "replica" : "replica, warming up";
    const figures = h("div", h("small", `lag ${lag}, ${share} of queries`));
    return h("div", { title }, h(`span.pill.${toneOf(mode)}`, `${server} ${state}`), figures);
  }
  const readiness = mode === "hot" ? `hot, ${rehearsed ? "ready" : "warming up"}` : mode;
  return h(`span.pill.${toneOf(mode)}`, { title: READINESS[mode] }, `${server} ${readiness}`);
}

function actionsOf(context, targets) {
  const { name, access = "manage" } = context; // without teams, a context has no `access`
  return row(
    ["jobs:start", "jobs:query"].some(may) && access !== "read" && h("a.button", { href: withQuery("#/ask", { context: name }) }, "Query"),
    may("jobs:read") && h("a.button", { href: withQuery("#/jobs", { context: name }) }, "Jobs"),
    may("cluster:move") && access === "manage" && targets.length > 0 && button("Move", () => askMove(name, targets)),
    may("contexts:delete") && access === "manage" && button("Delete", () => askDelete(context)),
  );
}

export function askCreate() {
  confirm({
    title: "New context",
    body: [
      field("Name", h("input", { name: "name", required: true, autocapitalize: "off" })),
      field(
        "Settings",
        h("textarea", { name: "body", rows: 4, spellcheck: "false", placeholder: "standby = hot\nmax-jobs = 8" }),
        "Optional settings in JSON or HOCON format.",
      ),
    ],
    verb: "Create",
    act: ({ name, body }) => request("POST", path`contexts/${name}`, { body }).then(() => `${name} is running.`),
  });
}

export function graceField() {
  return field(
    "Grace period",
    h("input", { name: "grace", placeholder: "For example, 30s or 5m" }),
    "Jobs still running after this period are retried. Leave it empty to use the configured default.",
  );
}

function askMove(name, targets) {
  confirm({
    title: `Move ${name}`,
    body: [
      field("To", select([["", "Most suitable server"], ...targets.map(({ id }) => id)], "", { name: "to" })),
      graceField(),
      checkbox("keep", "Keep the driver (only the server that controls it changes, and jobs keep running)"),
    ],
    verb: "Move",
    async act({ to, grace, keep }) {
      const moved = await request(
        "POST",
        withQuery(path`contexts/${name}/switchover`, { to, grace, "keep-driver": keep && "true" }),
      );
      return `${name} has moved to ${moved.to} in ${duration(moved.seconds)}.`;
    },
  });
}

function askDelete({ name, id, asleep }) {
  const [jobs, data] = [h("span"), h("span")];
  // the question stands without these details: a broken context must be deletable
  const detail = (place, found) =>
    found.then(
      (text) => fill(place, `: ${text}`),
      () => fill(place, " (the list is currently unavailable)"),
    );
  if (may("jobs:read")) detail(jobs, unfinishedJobs(name));
  if (may("contexts:read") && !asleep) detail(data, namedObjects(name)); // the list would wake it
  confirm({
    title: `Delete ${name}?`,
    body: [
      h(
        "ul",
        h("li", "Unfinished jobs will be stopped", jobs),
        h("li", h("strong", "Named objects will be deleted"), data),
        h("li", "They can be restored until the context's undo period ends"),
      ),
      checkbox("keep", "Keep the named objects for a new context"),
    ],
    verb: "Delete",
    danger: true,
    async act({ keep }) {
      const ended = await request("DELETE", withQuery(path`contexts/${name}`, { "keep-checkpoint": keep && "true" }));
      if (keep)
        tell(
          `The data of ${name} was kept`,
          h("p", "To restore the data, create a context with this setting:"),
          code(`restore-from = "${id}"`),
        );
      return ended ? `${name} was deleted.` : `${name} is stopping.`;
    },
  });
}

async function unfinishedJobs(context) {
  const lists = ["running", "queued", "restarting"].map((status) => get(withQuery("jobs", { context, status, limit: 10_000 })));
  return count((await Promise.all(lists)).flat().length, "job");
}

async function namedObjects(context) {
  const objects = await get(path`contexts/${context}/objects`);
  const named = objects.slice(0, 10).map((object) => (object.bytes ? `${object.name} (${bytes(object.bytes)})` : object.name));
  return (
    (named.join(", ") || "none") + (objects.length > named.length ? ` and ${objects.length - named.length} more` : "")
  );
}
