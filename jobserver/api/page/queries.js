// Runs a statement, and downloads all of its rows.

import { action } from "./dialogs.js";
import { h } from "./dom.js";
import { Refusal } from "./errors.js";
import { path, withQuery } from "./format.js";
import { exactly, get, newKey, request } from "./requests.js";
import { firstTable, isQuery } from "./statements.js";
import { may } from "./user.js";
import { save } from "./widgets.js";

export const PARQUET = "application/vnd.apache.parquet";

/**
 * Resolves to { jobId, result, reused, engine, replica }, or { file } for CSV and Parquet. `waiting` gets the job's ID while it
 * runs. Waits by repeating the request: under one key that is one job, on whichever server.
 */
export async function runQuery({ context, session, sql, args }, { limit, accept = "application/json", waiting } = {}) {
  const headers = { Accept: accept, Prefer: "wait=1" };
  const options = { key: newKey(), body: JSON.stringify({ sql, args, limit }), headers, read };
  const address = session ? path`contexts/${context}/sql-sessions/${session}` : withQuery("jobs", { context });
  for (;;) {
    const answer = await request("POST", address, options);
    if (!answer.status) return answer;
    if (answer.status !== "STARTED") throw errorOf(answer);
    waiting?.(answer.jobId);
    headers.Prefer = "wait=20";
  }
}

/** The error of a job that has failed or was killed. */
export const errorOf = ({ status, result, jobId }) =>
  Object.assign(new Refusal(status === "KILLED" ? "The query was stopped." : result), { jobId, jobStatus: status });

async function read(response) {
  if (!response.headers.get("Content-Type").includes("json")) return { file: await response.blob() };
  return { ...(await exactly(response)), reused: response.headers.has("X-Reused") };
}

/** Saves the stored rows of a job as CSV. */
export async function saveCsv(jobId, name = jobId, accept = "text/csv") {
  const file = await get(path`jobs/${jobId}/result`, { headers: { Accept: accept }, read: (response) => response.blob() });
  save(`${name}.csv`, file);
}

/** In a JSON result, NaN and infinities are null. Only a query that is submitted for CSV keeps them. */
function mayHideNaN({ schema, rows }) {
  const hasNull = (value) => value === null || (typeof value === "object" && Object.values(value).some(hasNull));
  return schema.some(({ type }, at) => /\b(double|float)\b/.test(type) && rows.some((row) => hasNull(row[at])));
}

/** Buttons that save every row of a statement, by default under the name of its table. Only a query is ever run again. */
export function downloads(asked, { jobId, result }, name = firstTable(asked.sql) ?? "query") {
  const isStored = !result.truncated && may("jobs:read") && !(isQuery(asked.sql) && mayHideNaN(result));
  const again = async (suffix, accept) => save(`${name}.${suffix}`, (await runQuery(asked, { accept, limit: "all" })).file);
  const csv = (accept) => () => (isStored ? saveCsv(jobId, name, accept) : again("csv", accept));
  const title = "Runs the query again to fetch all rows";
  const unescaped = "CSV for programs, without the byte order mark and the apostrophes that protect spreadsheets from formulas";
  return h(
    "div.row",
    (isStored || isQuery(asked.sql)) && [
      action("Download CSV", csv("text/csv"), { title: !isStored && title }),
      action("Unescaped CSV", csv("text/csv; escape=false"), { title: unescaped }),
    ],
    isQuery(asked.sql) && action("Parquet", () => again("parquet", PARQUET), { title, "aria-label": "Download Parquet" }),
  );
}
