// Queries to open again: saved ones, and the user's history.

import { confirm, tell } from "./dialogs.js";
import { h, update } from "./dom.js";
import { problem } from "./errors.js";
import { moment, path } from "./format.js";
import { changed, exactly, follow, get, request } from "./requests.js";
import { findJobs } from "./search.js";
import { tabs } from "./tabs.js";
import { may, user } from "./user.js";
import { button, card, checkbox, field, nothing, pill, row } from "./widgets.js";

/** The statements among the user's latest jobs. `open` gets a new tab with the chosen statement and its stored result. */
export function queryHistory(signal, open) {
  const place = h("div.catalog");
  const reopen = async ({ jobId, context }) => {
    const [{ sql, args }, config] = await Promise.all(
      ["submission", "config"].map((part) => get(path`jobs/${jobId}/${part}`, { read: exactly })),
    );
    const asked = { context, sql: sql ?? config.text, args: args ?? JSON.parse(config.details?.rest?.args ?? "{}") };
    open({ ...asked, outcomes: [{ asked, start: 0, jobId }] });
  };
  const failed = (error) => tell("The statement could not be opened", problem(error));
  const line = (job) =>
    h(
      "div.past",
      button(job.statement, () => reopen(job).catch(failed), { class: "link excerpt mono" }),
      row(h("small", moment(job.startTime), ` · ${job.context}`), job.status !== "FINISHED" && pill(job.status)),
    );
  const look = async () => {
    const { jobs } = await findJobs({ user: user.name ?? "anonymous" }, signal, () => {});
    const statements = jobs.filter((job) => job.statement && ["sql", "jdbc statement"].includes(job.classPath));
    update(place, statements.length ? statements.map(line) : nothing("No statements yet."));
  };
  tabs.addEventListener("outcome", ({ detail }) => detail.running || changed(), { signal });
  return card("History", [follow(signal, look, 60_000), place]);
}

/** `load` gets the query that was chosen. */
export function savedQueries(signal, load) {
  const place = h("div.catalog");
  const line = (query) =>
    row(
      button(query.name, () => load(query), { class: "link", title: query.sql }),
      h(
        "small.gap",
        Object.keys(query.args)
          .map((name) => `:${name}`)
          .join(" "),
      ),
      may("jobs:delete") && button("×", () => deleteQuery(query.name), { class: "quiet", "aria-label": `Delete ${query.name}` }),
    );
  const trouble = follow(
    signal,
    async () => {
      const queries = await get("queries?limit=10000", { signal, read: exactly });
      update(place, queries.length ? queries.map(line) : nothing("No saved queries yet."));
    },
    30_000,
  );
  return card("Saved queries", [trouble, place]);
}

export function saveQuery(known, { sql, args, context }) {
  confirm({
    title: "Save this query",
    body: [
      field(
        "Name",
        h("input", { name: "name", value: known, required: true }),
        "Other users can see the query: your team, or everyone if there are no teams. The current parameter values become its defaults.",
      ),
      may("jobs:read") ? checkbox("replace", "Overwrite an existing query") : h("p", "An existing query is overwritten."),
    ],
    verb: "Save",
    async act({ name, replace }) {
      const taken = !replace && may("jobs:read") && (await get("queries?limit=10000")).some((query) => query.name === name);
      if (taken) throw new Error(`A query named ${name} already exists. Overwrite it, or choose another name.`);
      await request("POST", path`queries/${name}`, { body: JSON.stringify({ sql, args, context: context || null }) });
      return `Saved as ${name}.`;
    },
  });
}

function deleteQuery(name) {
  confirm({
    title: `Delete the query ${name}?`,
    body: h("p", "The query is deleted for all users. Programs that run it by name will fail."),
    verb: "Delete",
    danger: true,
    act: () => request("DELETE", path`queries/${name}`).then(() => `${name} was deleted.`),
  });
}
