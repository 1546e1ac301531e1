// Draws rows with Chart.js, in the colors of the page.

import { h } from "./dom.js";
import { textOf } from "./format.js";
import { isNested, isNumber, numberOf } from "./values.js";
import { field, nothing, row, select, soft } from "./widgets.js";

const COLORS = ["#3b82f6", "#f59e0b", "#10b981", "#ec4899", "#8b5cf6", "#06b6d4", "#ef4444", "#84cc16", "#a16207", "#64748b"];
const TIME = /^(\d{4}-(?:0[1-9]|1[0-2]))(-\d\d)?(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?)(?:Z|[+-]\d\d:\d\d)?)?$/;
const TIME_FORMATS = { month: "MMM yyyy", day: "yyyy-MM-dd", minute: "yyyy-MM-dd HH:mm:ss" };
const NONE = "(none)";
let drawn = null; // the page shows one chart at a time

/** The chart and the choice of its columns. `look` has `view` and the chosen column names `x`, `y` and `series`, if any. */
export function chartView(columns, rows, look, choose) {
  if (!rows.length) return nothing("There are no rows to draw.");
  const { x, series, measures, isChosen } = axesOf(columns, rows, look);
  const choice = (key, choices, chosen) => select(choices, chosen, { onchange: ({ target }) => choose({ [key]: target.value }) });
  const names = (some) => some.map(({ name }) => name);
  const unit = timeUnitOf(x, rows);
  const scale = unit ? "time" : look.view === "Lines" && isNumber(x) ? "linear" : "category";
  const labels = scale === "category" ? [...new Set(rows.map((values) => labelOf(values[x.at])))] : [];
  const all = datasetsOf(rows, { x, series, measures }, scale, labels);
  const size = ({ data }) => data.reduce((sum, point) => sum + Math.abs(point.y), 0);
  const largest = all.toSorted((a, b) => size(b) - size(a)).slice(0, COLORS.length);
  const datasets = all.filter((each) => largest.includes(each)).map((each, at) => styled(each, COLORS[at]));
  const canvas = h("canvas", { role: "img", "aria-label": `${names(measures).join(", ")} by ${x.name}` });
  const frame = h("div.chart", canvas);
  const type = look.view === "Bars" ? "bar" : "line";
  drawn?.destroy();
  drawn = new Chart(canvas, { type, data: { labels, datasets }, options: optionsOf(type, scale, unit) });
  return [
    row(
      field("Show", choice("y", [["", "all numbers"], ...names(columns.filter(isNumber))], isChosen ? look.y : "")),
      field("by", choice("x", names(columns), x.name)),
      field("Series", choice("series", [NONE, ...names(columns.filter((column) => column !== x))], series?.name ?? NONE)),
    ),
    frame,
    all.some((each) => each.isSummed) && soft(`Rows with the same ${x.name}${series ? ` and ${series.name}` : ""} are summed.`),
    all.length > datasets.length && soft(`Only the ${datasets.length} largest of ${all.length} series are shown.`),
    scale !== "category" && rows.some((values) => values[x.at] === null) && soft(`Rows whose ${x.name} is NULL are not shown.`),
  ];
}

/** By default, x is a time or else the first category. If its values repeat, another column splits the rows into series. */
function axesOf(columns, rows, look) {
  const named = (name) => columns.find((column) => column.name === name);
  const lastNumber = columns.findLast(isNumber);
  const keys = columns.filter((column) => column !== lastNumber && !isNested(column));
  const isPeriod = ({ name }) => /^(year|quarter|month|week|day|hour)(\(|$)/i.test(name);
  const time = keys.find((key) => timeUnitOf(key, rows)) ?? keys.findLast(isPeriod);
  const x = named(look.x) ?? time ?? keys.find((key) => !isNumber(key)) ?? columns[0];
  const repeats = new Set(rows.map((values) => textOf(values[x.at]))).size < rows.length;
  const candidates = repeats && look.series !== NONE ? keys.filter((key) => key !== x && (!isNumber(key) || isPeriod(key))) : [];
  const series = [named(look.series), ...candidates].find((column) => column && column !== x);
  const chosen = columns.filter((column) => isNumber(column) && column.name === look.y);
  const rest = columns.filter((column) => isNumber(column) && column !== x && column !== series && !isPeriod(column));
  return { x, series, isChosen: chosen.length > 0, measures: [chosen, rest, [lastNumber]].find((some) => some.length) };
}

/** The precision of a column whose values are all times, such as 2026-03 or 2026-03-02. Otherwise null. */
function timeUnitOf({ at }, rows) {
  const times = rows.filter((values) => values[at] !== null).map((values) => TIME.exec(textOf(values[at])));
  if (!times.length || times.includes(null)) return null;
  if (times.some(([, , , time = ""]) => /[1-9]/.test(time))) return "minute";
  return times.some(([, , day = "-01"]) => day !== "-01") ? "day" : "month";
}

const labelOf = (value) => (value === null ? "NULL" : textOf(value));

/** Reads a time as local time, so that the axis shows the same hours as the table in every browser. */
function instantOf(value) {
  const [, month, day = "-01", time = "00:00"] = TIME.exec(value);
  return new Date(`${month}${day}T${time}`).getTime();
}

function datasetsOf(rows, { x, series, measures }, scale, labels) {
  const ranks = new Map(labels.map((label, at) => [label, at]));
  const rank = (position) => ranks.get(position) ?? position;
  const positionOf = { time: instantOf, linear: numberOf, category: labelOf }[scale];
  const placed = scale === "category" ? rows : rows.filter((values) => values[x.at] !== null);
  const groups = [...Map.groupBy(placed, (values) => (series ? labelOf(values[series.at]) : ""))];
  return groups.sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true })).flatMap(([group, members]) =>
    measures.map(({ name, at }) => {
      const points = Map.groupBy(members, (values) => positionOf(values[x.at]));
      const sum = (some) => some.reduce((total, values) => (values[at] === null ? total : total + numberOf(values[at])), null);
      const data = [...points].map(([position, some]) => ({ x: position, y: sum(some) }));
      const label = !series ? name : measures.length > 1 ? `${name}, ${group}` : group;
      data.sort((a, b) => rank(a.x) - rank(b.x));
      return { label, data, isSummed: points.size < members.length };
    }),
  );
}

function styled({ label, data }, color) {
  const pointRadius = data.length > 60 ? 0 : 3;
  return { label, data, backgroundColor: color, borderColor: color, borderRadius: 4, maxBarThickness: 56, pointRadius };
}

function optionsOf(type, scale, unit) {
  const style = getComputedStyle(document.body);
  const [color, line] = ["--soft", "--line"].map((name) => () => style.getPropertyValue(name)); // they change with the theme
  const displayFormats = { day: "MMM d, yyyy", hour: "MMM d, HH:mm", minute: "HH:mm", second: "HH:mm:ss" };
  const time = { minUnit: unit === "minute" ? "second" : unit, tooltipFormat: TIME_FORMATS[unit], displayFormats };
  Chart.defaults.font.family = style.fontFamily;
  return {
    animation: false,
    maintainAspectRatio: false,
    interaction: { mode: "nearest", axis: "x", intersect: false },
    plugins: { legend: { align: "end", labels: { color, boxWidth: 12 } } },
    scales: {
      x: { type: scale, time, offset: type === "bar", grid: { display: false }, ticks: { color, sampleSize: 50 } },
      y: { border: { display: false }, grid: { color: line }, ticks: { color, maxTicksLimit: 7 } },
    },
  };
}

matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => drawn?.update());
