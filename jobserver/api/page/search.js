// Finds jobs on the server. One request examines a limited number of jobs, so a search may take several.

import { withQuery } from "./format.js";
import { get } from "./requests.js";

const PAGE = 50;
const MOST_REQUESTS = 25;

/** Resolves to { jobs, examined, searchedTo, next }. `progress` receives the same before each further request. */
export async function findJobs(filters, signal, progress) {
  let found = { jobs: [], examined: 0, next: filters.cursor };
  for (let requests = 1; ; requests++) {
    const page = await pageOf({ ...filters, cursor: found.next, limit: PAGE - found.jobs.length }, signal);
    found = {
      jobs: [...found.jobs, ...page.jobs],
      examined: found.examined + page.examined,
      searchedTo: page.searchedTo,
      next: page.next,
    };
    if (!found.next || found.jobs.length >= PAGE || requests === MOST_REQUESTS) return found;
    progress(found);
  }
}

async function pageOf(filters, signal) {
  try {
    return await get(withQuery("job-search", filters), { signal });
  } catch (error) {
    if (error.status !== 404) throw error;
    // A server of release 0.1.0 can only list jobs, and would ignore these filters.
    if (filters.q || filters.user) throw new Error("This server runs an older release that cannot search jobs.", { cause: error });
    return get(withQuery("jobs", filters), { signal, read: listed });
  }
}

async function listed(response) {
  const [jobs, cursor] = [await response.json(), /[?&]cursor=([^&>]+)/.exec(response.headers.get("Link"))?.[1]];
  return { jobs, examined: jobs.length, next: cursor && decodeURIComponent(cursor) };
}
