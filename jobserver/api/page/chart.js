// Draws rows with Chart.js, in the colours of the page.

import { h } from "./dom.js";
import { textOf } from "./format.js";

const COLOURS = ["#3b82f6", "#f59e0b", "#10b981", "#ec4899", "#8b5cf6", "#06b6d4", "#ef4444", "#84cc16"];
let drawn = null; // the page shows one chart at a time

export const isNumber = (column) => /^(tinyint|smallint|int|bigint|float|double|decimal\(.*\))$/.test(column.type);
const numberOf = (value) => (value === null ? null : Number(textOf(value)));

/** `x`: the index of the column along the bottom. `y`: the name of the column to show; all other numbers if it is empty. */
export function chart({ schema, rows }, type, x, y) {
  const numbers = schema.map((column, at) => ({ ...column, at })).filter(isNumber);
  const series = numbers.filter((column) => (y ? column.name === y : column.at !== x || numbers.length === 1));
  const linear = type === "line" && isNumber(schema[x]);
  const ordered = linear ? rows.toSorted((one, other) => numberOf(one[x]) - numberOf(other[x])) : rows;
  const datasets = series.map(({ name, at }, nth) => ({
    label: name,
    data: ordered.map((values) => numberOf(values[at])),
    backgroundColor: COLOURS[nth % COLOURS.length],
    borderColor: COLOURS[nth % COLOURS.length],
    borderRadius: 4,
    maxBarThickness: 56,
    pointRadius: rows.length > 60 ? 0 : 3,
  }));
  const labels = ordered.map((values) => (linear ? numberOf : textOf)(values[x]));
  const canvas = h("canvas", { role: "img", "aria-label": `${series.map(({ name }) => name).join(", ")} by ${schema[x].name}` });
  const frame = h("div.chart", canvas);
  drawn?.destroy();
  drawn = new Chart(canvas, { type, data: { labels, datasets }, options: options(linear) });
  return frame;
}

function options(linear) {
  const style = getComputedStyle(document.body);
  const color = style.getPropertyValue("--soft");
  Chart.defaults.font.family = style.fontFamily;
  return {
    animation: false,
    maintainAspectRatio: false,
    interaction: { mode: "index", intersect: false },
    plugins: { legend: { align: "end", labels: { color, boxWidth: 12 } } },
    scales: {
      x: { type: linear ? "linear" : "category", grid: { display: false }, ticks: { color, sampleSize: 50 } },
      y: { border: { display: false }, grid: { color: style.getPropertyValue("--line") }, ticks: { color, maxTicksLimit: 7 } },
    },
  };
}

matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
  if (!drawn) return;
  drawn.options = options(drawn.scales.x?.type === "linear");
  drawn.update();
});
