// The scorecard of the last drills.

import { h, update } from "./dom.js";
import { count, duration, moment } from "./format.js";
import { follow, get } from "./requests.js";
import { card, list, nothing, pill, row, soft } from "./widgets.js";

const COLUMNS = {
  Drill: ({ name, round, promise, checks, verdict }) =>
    h(
      "details",
      { open: verdict !== "ok" },
      h("summary", h("strong", name), round > 1 && soft(` round ${round}`)),
      h("p.soft", promise),
      checks.map((check) => h("p", pill(check.verdict), ` ${check.name}: ${check.evidence}`)),
    ),
  Fault: (drill) => drill.broken,
  "Longest wait": (drill) => duration(drill.longest_wait),
  "Failed requests": (drill) => `${drill.failed_requests} of ${drill.requests}`,
  Data: (drill) => pill(drill.data),
  Verdict: (drill) => pill(drill.verdict),
};

export function drillsView({ signal }) {
  const place = h("div.stack");
  const trouble = follow(
    signal,
    async () => {
      const [last] = await get("drills?limit=1", { signal });
      update(
        place,
        last ? scorecard(last) : nothing("No drills have run yet. Run ", h("code", "jobserver drill"), " to test failover."),
      );
    },
    10_000,
  );
  return card("Latest scorecard", [trouble, place]);
}

function scorecard({ verdict, drills, began, seconds, seed, version, skipped }) {
  return [
    row(
      pill(verdict),
      soft(
        `${count(drills.length, "drill")} in ${duration(seconds)} · started `,
        moment(began),
        ` · seed ${seed} · version ${version}`,
      ),
    ),
    list(drills, COLUMNS, "No drill has run."),
    Object.entries(skipped).map(([name, why]) => h("small", `Skipped ${name}: ${why}`)),
  ];
}
