// The executed plan of a query as a graph of operators. Rows flow from the bottom to the top.

import { h } from "./dom.js";
import { bytes, count, duration } from "./format.js";

const FORMATS = { bytes, seconds: duration, count: (value) => value.toLocaleString("en") };
const secondsOf = ({ seconds, pipelineSeconds }) => seconds ?? pipelineSeconds;

export function operatorGraph(operators) {
  const children = Map.groupBy(operators, ({ parent }) => parent);
  const longest = Math.max(0.001, ...operators.map(secondsOf));
  const branch = (operator) => h("li", nodeOf(operator, longest), branches(operator.id));
  const branches = (parent) => children.has(parent) && h("ul", children.get(parent).map(branch));
  return h("div.operators", { tabindex: 0, role: "group", "aria-label": "Operators" }, branches(null));
}

function nodeOf(operator, longest) {
  const { name, detail, rows, seconds, pipeline, metrics } = operator;
  const time = secondsOf(operator);
  const title = seconds === null ? "Spark times the operators of a pipeline only together." : "The sum over all tasks.";
  return h(
    "details",
    { style: `--share: ${Math.round((100 * time) / longest)}%` },
    h(
      "summary",
      h("strong", name),
      rows !== null && h("span", count(rows, "row")),
      time !== null && h("small", { title }, duration(time), seconds === null && ` in pipeline ${pipeline}`),
    ),
    h("p.mono", detail),
    h("dl.schema", metrics.map((metric) => [h("dt", metric.name), h("dd", FORMATS[metric.unit](metric.value))])),
  );
}
