// The page of one job. It is followed until the job has ended.

import { diagnosticLinks, mayDiagnose } from "./diagnostics.js";
import { action } from "./dialogs.js";
import { fill, h, update } from "./dom.js";
import { enginePill, engineReasons, replicaPill } from "./engine.js";
import { headline, problem, Refusal } from "./errors.js";
import { moment, parse, path, withQuery } from "./format.js";
import { highlighted } from "./highlight.js";
import { hasEnded, killButton, reusedPill, timeTaken, titleOf } from "./jobs.js";
import { jobOutput } from "./output.js";
import { profileCard } from "./profile.js";
import { PARQUET, saveCsv } from "./queries.js";
import { exactly, follow, get, newKey, request } from "./requests.js";
import { rowsView } from "./rows.js";
import { sessionLink } from "./sessions.js";
import { isQuery } from "./statements.js";
import { teamName } from "./teams.js";
import { may, user } from "./user.js";
import { card, code, heading, nothing, pill, row, save, soft, toneOf, warning } from "./widgets.js";

const LONGEST_RESULT = 4_000_000;
const SQL_TYPES = { byte: "tinyint", short: "smallint", integer: "int", long: "bigint" };

export async function jobView({ id, signal }) {
  const address = path`jobs/${id}`;
  const [config, submission] = await Promise.all(
    ["config", "submission"].map((part) => get(`${address}/${part}`, { signal, read: exactly })),
  );
  const [head, failure, state, attempts, links] = [h("div"), h("div"), h("div"), h("ol.timeline"), h("div.row")];
  // a session's job has its statement in its configuration
  const { code: cell, text, ...others } = config;
  const [statement, settings] = submission.session ? [cell ?? text, others] : [submission.sql, config];
  const isSql = cell === undefined || !submission.session || config.language === "sql";
  const output = jobOutput(id, signal);
  const belowProfile = h("div");
  let killable, contextWatch;

  async function look() {
    const job = await get(address, { signal, read: readJob }); // first: after its end, the rest is complete
    const [progress, moves] = await Promise.all([get(`${address}/progress`, { signal }), get(`${address}/history`, { signal })]);
    contextWatch ??= mayDiagnose() && follow(signal, () => showLinks(links, job, signal), 10_000);
    killable ??= !hasEnded(job) && (await mayKill(job, submission, signal));
    update(head, headOf(job, submission, killable));
    update(
      attempts,
      moves.map((move) => moveOf(move, job)),
    );
    if (hasEnded(job)) fill(state, job.status === "FINISHED" && outcomeOf(job));
    else update(state, card("Progress", h("div.stack", job.waitingFor ? waitOf(job) : barsOf(progress))));
    if (hasEnded(job) && job.status !== "FINISHED") fill(failure, failureOf(job));
    if (job.status === "ERROR") fill(belowProfile, output.element); // it repeats the whole stack trace
    await output.read(progress.attempt);
    return hasEnded(job);
  }

  const shownStatement = statement && card("Statement", code(isSql ? highlighted(statement) : statement));
  return [
    head,
    follow(signal, look, 700),
    h(
      "div.columns",
      h("div.stack", failure, shownStatement, state, output.element),
      h("aside.stack", card("Attempts", [attempts, links]), card("Configuration", code(JSON.stringify(settings, null, 2)))),
    ),
    profileCard(id, signal),
    belowProfile,
  ];
}

/** Whether the server would let the user kill a job. Another team's job requires the `manage` grant for it or its context. */
async function mayKill({ jobId, context }, { team }, signal) {
  if (!user.team || user.administrator || !team || user.teams.includes(team)) return true;
  const manages = (kind, name) =>
    get(path`access/${kind}/grants/${name}`, { signal }).then(
      (owner) => owner.team !== null && owner.access === "manage",
      (error) => ([403, 404].includes(error.status) ? false : Promise.reject(error)),
    );
  return (await manages("job", jobId)) || manages("context", context);
}

/** Links to the log and the Spark UI of the job's context. Returns true if the user may not read it or it no longer exists. */
async function showLinks(place, { context: name, contextId }, signal) {
  const context = await get(path`contexts/${name}`, { signal }).catch((error) =>
    [403, 404].includes(error.status) ? {} : Promise.reject(error),
  );
  const isSame = context.id === contextId; // a later context may have the same name
  update(place, isSame && diagnosticLinks({ name, sparkUi: context.sparkUi }, { class: "button" }));
  return !isSame;
}

/** A job; with `tooLong` in place of a result that would choke the browser. The result is the last key. */
async function readJob(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  while (text.length <= LONGEST_RESULT) {
    const { value, done } = await reader.read();
    if (done) return parse(text);
    text += value;
  }
  await reader.cancel();
  return { ...parse(`${text.slice(0, text.indexOf(',"result":'))}}`), tooLong: true };
}

function headOf(job, { principal, team, cp, sql, args, pool, onFailover, session }, killable) {
  const { context, classPath: main, jobId } = job;
  // An explicit `rerun` would let the new job repeat its appends, which the original job may not have allowed.
  const options = { pool, onFailover: onFailover === "fail" ? onFailover : "" };
  const again = sql
    ? withQuery("#/ask", { context, sql, args: JSON.stringify(args) })
    : withQuery("#/run", { context, main, cp: cp.join(","), ...options, like: jobId });
  const mayRepeat = (may("jobs:start") || (sql && may("jobs:query"))) && !session;
  // The accelerator and the result cache run none of Spark's operators.
  const lacksOperators = sql && isQuery(sql) && (job.reused || job.engine?.accelerated > 0);
  const profileOnSpark = async () => {
    const [address, body] = [withQuery("jobs", { context, accelerate: "false" }), JSON.stringify({ sql, args })];
    location.hash = path`#/jobs/${(await request("POST", address, { key: newKey(), body })).jobId}`;
  };
  return [
    heading(
      [titleOf(job), pill(job.status), job.reused && reusedPill(), enginePill(job.engine), replicaPill(job.replica)],
      mayRepeat && lacksOperators && action("Profile on Spark", profileOnSpark, { title: "Runs the query again" }),
      mayRepeat && h("a.button", { href: again }, "Edit and run again"),
      killable && killButton(job),
    ),
    h(
      "p.soft",
      "In ",
      h("a", { href: withQuery("#/jobs", { context }) }, context),
      session && [" · session ", sessionLink(session)],
      " · started ",
      moment(job.startTime),
      ` by ${principal}${team ? ` for ${teamName(team)}` : ""} · ${timeTaken(job)} · `,
      h("span.mono", jobId),
    ),
    engineReasons(job.engine),
    ...(job.warnings ?? []).map((text) => h("p", `Warning: ${text}`)),
  ];
}

const waitOf = ({ waitingFor }) => h("p.waiting", waitingFor.message);

export function barsOf({ status, fraction, message, stages, tasks, activeStages }) {
  if (status === "QUEUED") return h("p.waiting", "The job is queued.");
  if (status === "RESTARTING") return h("p.waiting", "The job is waiting to be retried.");
  const percent = Math.round(fraction * 100);
  return [
    fraction === null
      ? h("p.waiting", message || "Running …")
      : bar(message || "Job", { done: percent, total: 100 }, `${percent}%`),
    tasks.total > 0 && [bar("Stages", stages), bar("Tasks", tasks)],
    activeStages.map((stage) => bar(`Stage ${stage.id}: ${stage.name.replace(/ at \S*\//, " at ")}`, stage.tasks)),
  ];
}

export function bar(label, { total, done, active = 0, failed = 0 }, text) {
  const said =
    text ?? [`${done} of ${total}`, active && `${active} running`, failed && `${failed} failed`].filter(Boolean).join(" · ");
  const part = (kind, number) => h(`span.${kind}`, { style: `width: ${(100 * number) / (total || 1)}%` });
  return h(
    "div",
    row(h("span.gap", label), h(failed ? "small.bad" : "small", said)),
    h(
      "div.bar",
      { role: "progressbar", "aria-label": label, "aria-valuenow": done, "aria-valuemax": total },
      part("done", done),
      part("active", active),
    ),
  );
}

function moveOf({ state, attempt, server, at, reason }, { returnedAttempts = [] }) {
  return h(
    `li.${toneOf(state)}`,
    row(h("strong.gap", state.toLowerCase()), soft(moment(at))),
    state === "RUNNING" && h("p.soft", `attempt ${attempt} on ${server}`),
    state === "RUNNING" && returnedAttempts.includes(attempt) && h("small", "This attempt does not count toward the limit."),
    reason && h("small", headline({ message: reason })),
  );
}

function failureOf({ status, result }) {
  return card(status === "ERROR" ? "Error" : "Killed", problem(new Refusal(result ?? "The cause is unknown.")));
}

function outcomeOf({ jobId, classPath, result, tooLong }) {
  if (result === undefined && !tooLong) return card("Result", nothing("The result is no longer stored."));
  const shown = classPath === "livy statement" ? outputOf : resultOf;
  const body = tooLong ? nothing("The result is too large to show here.") : shown(result);
  return card(
    "Result",
    h("div.stack", body),
    isFrame(result) && action("Download CSV", () => saveCsv(jobId)),
    action("Download result", () => download(jobId)),
  );
}

/** What a Livy statement has answered, under its media type. */
function outputOf({ "text/plain": text, "image/png": picture, "application/json": json, ...other }) {
  if (picture) return h("img", { src: `data:image/png;base64,${picture}`, alt: "Image output", style: "max-width: 100%" });
  if (!Array.isArray(json?.schema?.fields)) return resultOf(text ?? json ?? other);
  const schema = json.schema.fields.map(({ name, type }) => ({ name, type: SQL_TYPES[type] ?? type?.type ?? type }));
  return resultOf({ schema, rows: json.data });
}

const isFrame = (result) =>
  Boolean(result?.schema?.every?.((column) => column?.name && column.type) && result.rows?.every?.(Array.isArray));

function resultOf(result) {
  if (!isFrame(result)) return code(typeof result === "string" ? result : JSON.stringify(result, null, 2));
  return [result.truncated && warning("The result is truncated: the job stored only the first rows."), rowsView(result)];
}

async function download(id) {
  const headers = { Accept: `${PARQUET}, application/vnd.apache.arrow.stream, application/json;q=0.5` };
  const file = await get(path`jobs/${id}/result`, { headers, read: (response) => response.blob() });
  save(`${id}.${/parquet|arrow|json/.exec(file.type)[0]}`, file);
}
