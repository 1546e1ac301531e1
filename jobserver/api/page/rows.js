// Rows of a query or a job, as a table or as a chart.

import { chart, isNumber } from "./chart.js";
import { fill, h, update } from "./dom.js";
import { textOf } from "./format.js";
import { button, field, row, select, soft, switches } from "./widgets.js";

const PAGE = 200;

/** `look` holds what the user has chosen: `view`, and the columns `x` and `y`. It is changed in place; then `chosen` is called. */
export function rowsView(result, look = {}, chosen = () => {}) {
  const [views, axes, body] = [h("div"), h("div.row"), h("div.stack")];
  const names = result.schema.map((column) => column.name);
  const numbers = result.schema.filter(isNumber).map((column) => column.name);
  const offered = numbers.length && result.rows.length ? ["Table", "Bars", "Lines"] : [];
  const axis = (key, choices) => select(choices, look[key], { onchange: (event) => choose({ [key]: event.target.value }) });
  const [x, y] = [axis("x", names), axis("y", [["", "all numeric columns"], ...numbers])];

  function choose(change) {
    Object.assign(look, change);
    chosen();
    draw();
  }

  function draw() {
    const view = offered.includes(look.view) ? look.view : "Table";
    update(views, offered.length > 0 && switches(offered, view, (name) => choose({ view: name })));
    axes.hidden = view === "Table";
    fill(body, view === "Table" ? table(result) : chart(result, view === "Bars" ? "bar" : "line", x.selectedIndex, y.value));
  }

  draw();
  return [row(views, fill(axes, field("Show", y), field("by", x))), body];
}

function table({ schema, rows }) {
  const [body, more] = [h("tbody"), h("div.row")];
  const sides = schema.map((column) => ({ class: isNumber(column) && "number" }));
  const cell = (value, at) => h("td", sides[at], value === null ? h("i.soft", "NULL") : textOf(value));

  function grow() {
    const shown = body.rows.length + Math.max(PAGE, body.rows.length);
    for (const values of rows.slice(body.rows.length, shown)) body.append(h("tr", values.map(cell)));
    update(
      more,
      shown < rows.length && [button("Show more", grow), soft(`${shown} of ${rows.length.toLocaleString("en")} shown`)],
    );
  }

  grow();
  const head = h(
    "thead",
    h(
      "tr",
      schema.map((column, at) => h("th", sides[at], column.name, h("small", column.type))),
    ),
  );
  return [h("div.rows", { tabindex: 0 }, h("table", head, body)), more];
}
