// Which engine ran a job's queries on named DataFrames, on which replica, and why a context's accelerator is disabled.

import { h } from "./dom.js";
import { pill } from "./widgets.js";

export function enginePill(engine) {
  if (!engine) return null;
  const both = engine.mixed ? `, including ${engine.mixed} on both` : "";
  const title = `Queries on named DataFrames: ${engine.accelerated} on the accelerator, ${engine.spark} on Spark${both}.`;
  return h("span", { title }, pill(engine.name, engine.name === "spark" ? "plain" : "busy"));
}

export const replicaPill = (server) =>
  server && h("span.pill.plain", { title: `The query ran on the replica of server ${server}.` }, `replica ${server}`);

export const engineReasons = (engine) => engine?.reasons.map((reason) => h("p.soft", `Not accelerated: ${reason}`));

export function acceleratorProblem(accelerator) {
  if (accelerator?.state !== "disabled" || !accelerator.reason) return null;
  return h("div", h("small.bad", `Accelerator disabled: ${accelerator.reason}`));
}
