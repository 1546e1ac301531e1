// A context's Spark UI and the logs of its drivers. Servers redirect a browser without a login to these two views.

import { connection } from "./connection.js";
import { action } from "./dialogs.js";
import { h, update } from "./dom.js";
import { moment, path, withQuery } from "./format.js";
import { follow, get, request } from "./requests.js";
import { may } from "./user.js";
import { card, heading, nothing, pill, row, save, soft, switches, warning } from "./widgets.js";

const SOURCES = { Spark: "spark", "Python driver": "driver" };
const LINES = 1000;
const TONES = { running: "good", unreachable: "warn", ended: "plain" };
const NO_CONTEXT = "The address does not name a context. Open this view from a job or from the Cluster view.";

export const mayDiagnose = () => may("contexts:read") && may("jobs:read");
export const sparkUiAddress = (context, page) => withQuery("#/spark-ui", { context, path: page });

/** Links to the driver log of a context, and to its Spark UI if that is enabled. */
export function diagnosticLinks({ name, sparkUi }, attributes = {}) {
  return (
    mayDiagnose() && [
      h("a", { ...attributes, href: withQuery("#/driver-log", { context: name }) }, "Driver log"),
      sparkUi && h("a", { ...attributes, href: sparkUiAddress(name) }, "Spark UI"),
    ]
  );
}

/** Exchanges this tab's login for a ticket, because the browser does not send the login with Spark's own pages. */
export async function sparkUiView({ query: { context, path: page = "" }, signal }) {
  if (!context) return nothing(NO_CONTEXT);
  const ticket = await request("POST", path`contexts/${context}/ui-ticket`, { signal });
  const root = new URL(ticket.path, connection.base).href;
  const target = new URL(root + page).href;
  if (!target.startsWith(root)) return nothing(`${page} is not a page of the Spark UI.`);
  if (!signal.aborted) location.replace(target);
  return h("p.waiting", "Opening the Spark UI …");
}

export function driverLogView({ query: { context, source = "spark" }, signal }) {
  if (!context) return nothing(NO_CONTEXT);
  const address = (more) => withQuery(path`contexts/${context}/log`, { source, ...more });
  const place = h("div.stack");
  const trouble = follow(signal, async () => show(place, await get(address({ format: "json", lines: LINES }), { signal })), 3000);
  const choose = (title) => (location.hash = withQuery("#/driver-log", { context, source: SOURCES[title] }));
  const chosen = Object.keys(SOURCES).find((title) => SOURCES[title] === source);
  const download = async () => save(`${context}-${source}.log`, await get(address(), { read: (response) => response.blob() }));
  return [
    heading(`Driver log of ${context}`, switches(Object.keys(SOURCES), chosen, choose), action("Download log", download)),
    trouble,
    place,
  ];
}

/** Shows the newest driver first. A log stays scrolled to its end unless the user has scrolled up. */
function show(place, { drivers, warning: incomplete }) {
  const screens = () => [...place.querySelectorAll("pre")];
  const scrolledUp = screens().filter((screen) => screen.scrollHeight - screen.scrollTop - screen.clientHeight > 30);
  update(
    place,
    h("div", incomplete && warning(incomplete)),
    drivers.length ? drivers.toReversed().map(logOf) : nothing("No log of this context's drivers is available."),
  );
  for (const screen of screens()) if (!scrolledUp.includes(screen)) screen.scrollTop = screen.scrollHeight;
}

function logOf({ host, epoch, state, savedAt, truncated, text }) {
  return card(
    `Driver of epoch ${epoch}`,
    text ? h("pre.output", { tabindex: 0 }, text) : nothing("The log is empty."),
    row(soft(`on ${host}`, savedAt && [" · saved ", moment(savedAt)], truncated && " · earlier lines are omitted")),
    pill(state, TONES[state]),
  );
}
