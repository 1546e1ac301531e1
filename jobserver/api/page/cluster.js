// The cluster: servers, contexts, and what has happened to them.

import { askCreate, contextList, graceField } from "./contexts.js";
import { action, confirm } from "./dialogs.js";
import { h, update } from "./dom.js";
import { count, moment, path, withQuery } from "./format.js";
import { follow, get, request } from "./requests.js";
import { failoversInProgress, timelineCard } from "./timeline.js";
import { serverUsage, totals } from "./usage.js";
import { may, user } from "./user.js";
import { button, card, checkbox, pill, row, soft, toneOf, warning } from "./widgets.js";

export function clusterView({ signal }) {
  const [servers, contexts, health] = [h("ul.servers", { "aria-label": "Servers" }), h("div"), h("div.stack")];
  const summary = h("ul.totals", { "aria-label": "Totals" });
  const failovers = h("ol.timeline");
  const withReasons = reasonsToStayAwake(signal);
  const trouble = follow(signal, async () => {
    const cluster = await (may("cluster:read") ? get("cluster?load=true", { signal }) : onlyContexts(signal));
    update(summary, totals(cluster));
    update(failovers, failoversInProgress(cluster.contexts));
    update(
      servers,
      cluster.servers.map((server) => living(server, cluster)),
      cluster.gone?.map(gone),
    );
    update(contexts, contextList({ ...cluster, contexts: await withTeams(cluster.contexts.map(withReasons), signal) }));
    const troubles = [
      ...cluster.servers.flatMap((server) => server.unreachable ?? []).map(({ text }) => text),
      ...cluster.contexts.flatMap((context) => context.trouble ?? []),
      ...cluster.contexts.flatMap((context) => context.standbys).flatMap((standby) => standby.reason ?? []),
      ...((await get("healthz", { signal })).degraded ?? []),
    ];
    update(
      health,
      [...new Set(troubles)].map((text) => warning(text)),
    );
  });
  return [
    trouble,
    health,
    summary,
    servers,
    card("Contexts", contexts, may("contexts:start") && button("New context", askCreate)),
    may("cluster:read") && timelineCard(signal, failovers),
  ];
}

/** Adds `team` and `access` to each context, if teams are configured. */
async function withTeams(contexts, signal) {
  if (!user.team || !may("contexts:read")) return contexts;
  const owners = await get("access/context", { signal });
  return contexts.map((context) => {
    const { team, access } = owners.find(({ name }) => name === context.name || name === `${user.name}~${context.name}`) ?? {};
    return { ...context, team, access };
  });
}

/** Returns what adds `keptAwakeBy`, `data` and `sparkUi` to a context. Only its owner knows them, so it is asked rarely, and the list never waits for it. */
function reasonsToStayAwake(signal) {
  const [asked, reasons] = [new Map(), new Map()];
  let turn = Promise.resolve(); // one at a time: frozen owners must not take all connections of the browser
  return (context) => {
    const { id, name, asleep, keptAwakeBy } = context;
    if (asleep || keptAwakeBy || !may("contexts:read")) return context;
    if (Date.now() - (asked.get(id) ?? 0) > 15_000) {
      asked.set(id, Infinity);
      turn = turn.then(async () => {
        const told = await get(path`contexts/${name}`, { signal }).catch(() => ({}));
        reasons.set(id, { keptAwakeBy: told.keptAwakeBy, data: told.data, sparkUi: told.sparkUi });
        asked.set(id, Date.now());
      });
    }
    return { ...context, ...reasons.get(id) };
  };
}

async function onlyContexts(signal) {
  const names = await get("contexts", { signal });
  return { servers: [], contexts: await Promise.all(names.map((name) => get(path`contexts/${name}`, { signal }))) };
}

function tile({ id, state }, role, ...lines) {
  return h(`li.card.${toneOf(state)}`, { "aria-label": id }, row(h("h2", id), h("small.gap", role), pill(state)), lines);
}

function living(server, { leader, contexts }) {
  const owned = contexts.filter((context) => context.owner === server.id).map((context) => context.name);
  const order =
    server.state === "alive"
      ? button("Drain", () => askDrain(server.id, owned))
      : action("Undrain", () => request("POST", path`cluster/${server.id}/undrain`));
  const holds = [
    server.zone && `zone ${server.zone}`,
    count(server.contexts, "context"),
    server.asleep && `${server.asleep} asleep`,
    server.hot_standbys && count(server.hot_standbys, "hot standby"),
    server.warm_drivers && count(server.warm_drivers, "warm driver"),
    server.version && `version ${server.version}`,
  ];
  return tile(
    server,
    server.id === leader && "leader",
    soft(holds.filter(Boolean).join(" · ")),
    serverUsage(server),
    server.leaving.length > 0 && h("p.waiting", `Contexts still to move: ${server.leaving.join(", ")}`),
    server.kept_drivers.length > 0 && soft(`Drivers still running on its host: ${server.kept_drivers.join(", ")}`),
    server.unreachable?.map(({ kind, name }) => pill(`cannot reach ${kind} ${name}`, "warn")),
    row(h("a.gap", { href: server.url }, server.url), may("cluster:move") && order),
  );
}

const gone = (server) => tile(server, null, soft("Offline since ", moment(server.since)), row(soft(server.url)));

function askDrain(id, owned) {
  confirm({
    title: `Drain ${id}?`,
    body: [
      h(
        "p",
        owned.length ? `These contexts will move to other servers: ${owned.join(", ")}.` : "No contexts run on this server.",
        " No new contexts are assigned to this server until you undrain it.",
      ),
      graceField(),
      checkbox("keep", "Keep the drivers running on this host"),
    ],
    verb: "Drain",
    async act({ grace, keep }) {
      await request("POST", withQuery(path`cluster/${id}/drain`, { grace, "keep-drivers": keep && "true" }));
      return `${id} is being drained.`;
    },
  });
}
