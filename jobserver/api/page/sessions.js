// The sessions of Livy, JDBC and Spark Connect clients.

import { confirm } from "./dialogs.js";
import { h, update } from "./dom.js";
import { count, moment, path, withQuery } from "./format.js";
import { follow, get, request } from "./requests.js";
import { may } from "./user.js";
import { button, card, list, pill, row, soft, switches } from "./widgets.js";

const DIALECTS = { livy: "Livy", "livy-batch": "Livy batch", jdbc: "JDBC", connect: "Spark Connect" };
const DAY = 86_400_000;

export const sessionLink = (id) => h("a", { href: path`#/sessions/${id}` }, h("strong", id));

const COLUMNS = {
  Session: ({ id, name }) => [sessionLink(id), " ", name],
  Client: ({ dialect }) => DIALECTS[dialect] ?? dialect,
  User: ({ user }) => user,
  Context: ({ context }) => h("a", { href: withQuery("#/jobs", { context }) }, context),
  State: stateOf,
  "Last used": ({ usedAt }) => moment(usedAt),
  "": (session) => !session.endedAt && may("jobs:delete") && button("End", () => askEnd(session)),
};

function stateOf({ endedAt, reason, unfinishedJobs }) {
  if (endedAt) return row(pill("ended"), soft(reason));
  return unfinishedJobs ? row(pill("busy", "busy"), soft(count(unfinishedJobs, "job"))) : pill("idle", "good");
}

function askEnd({ id, user, context, ownsContext }) {
  confirm({
    title: `End session ${id} of user ${user}?`,
    body: h(
      "p",
      "Its unfinished jobs will be killed, and its variables and temporary views will be lost. ",
      ownsContext ? `Its context ${context} and all named objects will be deleted.` : `The context ${context} keeps running.`,
    ),
    verb: "End",
    danger: true,
    act: () => request("DELETE", path`clients/${id}`).then(() => `${id} has ended.`),
  });
}

export const sessionsView = (place) => (place.id ? oneSession(place) : allSessions(place));

function allSessions({ query, signal }) {
  const [place, limit, { ended }] = [h("div.stack"), Number(query.limit) || 100, query];
  const trouble = follow(signal, async () => {
    const since = ended && new Date(Date.now() - DAY).toISOString();
    const sessions = await get(withQuery("clients", { limit, since }), { signal });
    update(
      place,
      list(sessions, COLUMNS, "No Livy, JDBC or Spark Connect sessions found."),
      sessions.length === limit && h("a", { href: withQuery("#/sessions", { ended, limit: limit * 4 }) }, "Show more"),
    );
  });
  const choose = (choice) => (location.hash = withQuery("#/sessions", { ended: choice !== "open" }));
  return card("Sessions", [trouble, place], switches(["open", "include ended"], ended ? "include ended" : "open", choose));
}

function oneSession({ id, signal }) {
  const [head, jobs] = [h("div"), h("div")];
  const columns = { "Newest first": (job) => h("a.mono", { href: path`#/jobs/${job}` }, job) };
  const trouble = follow(signal, async () => {
    const session = await get(path`clients/${id}`, { signal });
    update(head, list([session], COLUMNS));
    update(jobs, list(session.jobs, columns, "The session has no recent jobs. Earlier jobs are listed under its context."));
  });
  return [card("Session", [trouble, head]), card("Recent jobs", jobs)];
}
