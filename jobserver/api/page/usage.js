// Load, queues and memory in the Cluster view. A server or context without `load` did not report it in time.

import { h } from "./dom.js";
import { count, memory, withQuery } from "./format.js";
import { may } from "./user.js";
import { meter, soft } from "./widgets.js";

const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);
const figure = (label, value, note) => h("li.card", { "aria-label": label }, soft(label), h("strong", value), h("small", note));

/** The figures of the whole cluster. */
export function totals({ servers, contexts }) {
  const loads = servers.flatMap(({ load }) => load ?? []);
  if (!loads.length) return null;
  const missing = servers.length - loads.length;
  const scope = missing ? `without ${count(missing, "server")} that did not report` : `on ${count(loads.length, "server")}`;
  const total = (name) => sum(loads, (load) => load[name]);
  return [
    figure("Running jobs", total("jobs_running").toLocaleString("en"), scope),
    figure("Waiting jobs", total("jobs_waiting").toLocaleString("en"), scope),
    figure("Contexts", contexts.length.toLocaleString("en"), `${contexts.filter(({ asleep }) => asleep).length} asleep`),
    figure("Driver memory", memory(total("memory_used")), scope),
  ];
}

export function serverUsage({ load, memory_budget: budget, memory_free: free }) {
  const reserved = budget && meter("Memory budget", budget - free, budget, `${memory(budget - free)} of ${memory(budget)}`);
  if (!load) return [soft("The server did not report its load."), reserved || null];
  const { cpus, load_average: average, memory_used: used, memory_limit: limit } = load;
  return [
    soft(`${count(load.jobs_running, "job")} running · ${load.jobs_waiting.toLocaleString("en")} waiting`),
    meter("CPU load", average, cpus, `${average.toFixed(1)} on ${count(cpus, "core")}`),
    meter("Driver memory", used, limit, `${memory(used)} of ${memory(limit)}`),
    reserved || null,
  ];
}

/** The running and waiting jobs of a context, with links to them. */
export function jobCounts({ name, load }) {
  if (!load) return soft("");
  const link = (number, text, status) =>
    number > 0 && may("jobs:read")
      ? h("a", { href: withQuery("#/jobs", { context: name, status }) }, `${number} ${text}`)
      : soft(`${number} ${text}`);
  return h("div.links", link(load.jobs_running, "running", "running"), link(load.jobs_waiting, "waiting", "queued"));
}

export function heapOf({ load }) {
  if (!load?.heap_max) return soft("");
  return meter("Heap", load.heap_used, load.heap_max, `${memory(load.heap_used)} of ${memory(load.heap_max)}`);
}
