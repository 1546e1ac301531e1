// The list of jobs, and what it shares with the page of one.

import { confirm } from "./dialogs.js";
import { h, update } from "./dom.js";
import { enginePill, replicaPill } from "./engine.js";
import { headline, Refusal } from "./errors.js";
import { count, duration, moment, path, withQuery } from "./format.js";
import { follow, request } from "./requests.js";
import { findJobs } from "./search.js";
import { may } from "./user.js";
import { button, card, form, list, nothing, pill, row, soft, switches } from "./widgets.js";

const STATES = ["all", "running", "queued", "restarting", "finished", "error", "killed"];
const TITLES = new Map([
  ["sql", "SQL query"],
  ["livy statement", "Livy statement"],
  ["livy session end", "End of a Livy session"],
  ["file load", "File load"],
  ["jdbc statement", "JDBC statement"],
  ["connect operation", "Spark Connect operation"],
]);

export const hasEnded = (job) => ["FINISHED", "ERROR", "KILLED"].includes(job.status);
export const titleOf = (job) => TITLES.get(job.classPath) ?? job.classPath;
export const timeTaken = (job) =>
  duration(hasEnded(job) ? parseFloat(job.duration) : (Date.now() - new Date(job.startTime)) / 1000);
export const reusedPill = () => h("span", { title: "Served from the result cache." }, pill("cached"));

export function killButton(job) {
  return (
    !hasEnded(job) &&
    may("jobs:delete") &&
    button("Kill", () =>
      confirm({
        title: `Kill ${titleOf(job)}?`,
        body: h("p", `Job ${job.jobId} will be killed and not retried. Data that it has already written is not rolled back.`),
        verb: "Kill",
        danger: true,
        act: () => request("DELETE", path`jobs/${job.jobId}`).then(() => "The job was killed."),
      }),
    )
  );
}

/** A job's title, its statement with the words that were searched for, and the cause of its failure. */
function summaryOf(job, words) {
  return [
    h("a", { href: path`#/jobs/${job.jobId}` }, h("strong", titleOf(job)), " ", h("small.mono", job.jobId.slice(0, 8))),
    job.statement && h("div.excerpt.mono", { title: job.statement }, marked(job.statement, words)),
    job.status === "ERROR" && job.result && h("div.excerpt.bad", marked(headline(new Refusal(job.result)), words)),
  ];
}

function marked(text, words) {
  if (!words.length) return text;
  const pattern = new RegExp(`(${words.map((word) => word.replace(/[^\p{L}\d]/gu, escaped)).join("|")})`, "iu");
  return text.split(pattern).map((part, at) => (at % 2 ? h("mark", part) : part));
}

const escaped = (character) => `\\u{${character.codePointAt(0).toString(16)}}`;
const wordsOf = (search) => [...search.matchAll(/"([^"]+)"|(\S+)/g)].map(([, phrase, word]) => phrase ?? word);

function jobList(jobs, words, address) {
  const filter = (name, job) => h("a.filter", { href: address({ [name]: job[name] }), title: `Filter by this ${name}` }, job[name]);
  return list(jobs, {
    Job: (job) => summaryOf(job, words),
    State: (job) => row(pill(job.status), job.reused && reusedPill(), enginePill(job.engine), replicaPill(job.replica)),
    ...(jobs.some((job) => job.user) && { User: (job) => (job.user ? filter("user", job) : soft("")) }),
    Context: (job) => filter("context", job),
    Started: (job) => moment(job.startTime),
    Duration: timeTaken,
    "": killButton, // a list has only jobs of the user's own teams and jobs without a team
  });
}

export function jobsView({ query: { q, status, context, user, cursor }, signal }) {
  const [place, filters] = [h("div.stack.jobs"), { q, status, context, user }];
  const address = (change) => withQuery("#/jobs", { ...filters, ...change });
  let complete = false;

  function show({ jobs, examined, searchedTo, next }, searching) {
    const scope = [`Searched ${count(examined, "job")}`, next && searchedTo && [", back to ", moment(searchedTo)], "."];
    update(
      place,
      jobs.length ? jobList(jobs, wordsOf(q ?? ""), address) : h("div", !searching && nothing("No jobs found.")),
      row(
        q && h(searching ? "p.waiting" : "p.soft", scope),
        cursor && h("a", { href: address() }, "Newest"),
        next && !searching && h("a", { href: address({ cursor: next }) }, q ? "Search older jobs" : "Older"),
      ),
    );
  }

  async function look() {
    const found = await findJobs({ ...filters, cursor }, signal, (part) => complete || show(part, true));
    show(found, false);
    complete = true;
    return Boolean(q) && found.jobs.every(hasEnded); // a search is too expensive to repeat without a reason
  }

  const go = (change) => {
    const before = location.hash;
    location.hash = address(change);
    if (location.hash === before) dispatchEvent(new Event("hashchange")); // the same search runs again
  };
  return card(
    "Jobs",
    [filterForm(filters, go), follow(signal, look, q ? 10_000 : 2000), place],
    switches(STATES, status ?? "all", (state) => go({ status: state !== "all" && state })),
  );
}

function filterForm({ q, user, context }, go) {
  const input = (name, value, label, more) =>
    h("input", { type: "search", name, value, placeholder: label, "aria-label": label, autocapitalize: "off", ...more });
  const placeholder = "Search statements, errors, classes and IDs";
  return form(
    go,
    h(
      "div.filters",
      input("q", q, "Search", { placeholder, maxlength: 200, autofocus: Boolean(q) }),
      input("user", user, "User"),
      input("context", context, "Context"),
      h("button", "Search"),
    ),
  );
}
