// Failovers and moves with their cause and duration, and servers that came and went.

import { h, update } from "./dom.js";
import { count, duration, moment, path } from "./format.js";
import { changed, follow, get } from "./requests.js";
import { button, card, nothing, row, soft, toneOf } from "./widgets.js";

const OF_SERVERS = { joined: "joined", stopped: "was stopped", lost: "was lost" };
const DRIVERS = {
  adopted: "The driver kept running.",
  hot: "A hot standby took over.",
  warm: "A warm driver loaded the checkpoint.",
  cold: "A new driver loaded the checkpoint.",
};
const STEPS = {
  granting: "taking ownership",
  adopting: "contacting the driver",
  basing: "preparing the checkpoint",
  starting: "starting the driver",
  planning: "resuming jobs",
};

/** An entry is stored only after its failover, so the current ones come from the state of the contexts. */
export function failoversInProgress(contexts) {
  const isFailingOver = ({ state, owner, asleep }) => state === "RESTARTING" || (state === "RUNNING" && !owner && !asleep);
  return contexts.filter(isFailingOver).map(({ name }) => h("li.warn", h("strong", name), " is failing over …"));
}

/** `current` is the list that shows the failovers in progress. */
export function timelineCard(signal, current) {
  const place = h("div");
  let limit = 15;
  const more = () => {
    limit *= 4;
    changed();
  };
  const trouble = follow(signal, async () => {
    const entries = await get(`timeline?limit=${limit}`, { signal });
    update(
      place,
      entries.length ? h("ol.timeline", entries.map(entryOf)) : nothing("No events yet."),
      entries.length === limit && button("Show more", more),
    );
  });
  return card("Timeline", [trouble, current, place], h("small", "last 30 days"));
}

function entryOf(entry) {
  return h(`li.${toneOf(entry.kind)}`, row(h("div.gap", describe(entry)), soft(moment(entry.at))));
}

function describe(entry) {
  if (entry.kind === "rewind") return h("p", `The database went back in time, and has lost ${entry.why}.`);
  return entry.context ? takeover(entry) : h("p", h("strong", entry.server), ` ${OF_SERVERS[entry.kind]}`);
}

function takeover({ kind, context, from, server, how, why, seconds, steps, damage, ...jobs }) {
  const way =
    from === server ? `was restarted on ${server}` : `${kind === "move" ? "moved" : "failed over"} from ${from} to ${server}`;
  return [
    h("p", h("strong", context), ` ${way} in `, h("strong", duration(seconds))),
    h("p.soft", `Cause: ${why}. `, DRIVERS[how.split("-").pop()]),
    suspectsOf(jobs),
    stepsOf(Object.entries(steps)),
    damage.map((text) => h("p.message.bad", text)),
  ];
}

/** The jobs that were running when a driver died, or the one that is known to have killed it. */
function suspectsOf({ suspects = [], hiddenSuspects = 0, culprit }) {
  const link = (id) => h("a.mono", { href: path`#/jobs/${id}` }, id.slice(0, 8));
  if (culprit !== undefined) return h("p", "Caused by ", culprit ? ["job ", link(culprit)] : "a job of another team", ".");
  const jobs = [...suspects.map(link), hiddenSuspects > 0 && `${count(hiddenSuspects, "job")} of other teams`].filter(Boolean);
  return jobs.length > 0 && h("p.soft", "Running at the time: ", jobs.flatMap((job, at) => (at ? [", ", job] : [job])));
}

function stepsOf(steps) {
  const said = steps.map(([step, seconds]) => `${STEPS[step] ?? step} ${duration(seconds)}`);
  const parts = steps.map(([, seconds], at) => h("span", { title: said[at], style: `flex-grow: ${seconds * 10_000}` }));
  return row(h("div.steps", parts), h("small", said.join(" · ")));
}
