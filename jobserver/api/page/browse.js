// The Catalog view: searches and sorts the tables of a context, and lists the dropped ones. It is not polled, as in catalog.js.

import { contextChoice } from "./contexts.js";
import { action, confirm } from "./dialogs.js";
import { fill, h, update } from "./dom.js";
import { problem } from "./errors.js";
import { bytes, count, moment, path, withQuery } from "./format.js";
import { get } from "./requests.js";
import { recordsOf, sqlNameOf, tableLink, tablePage, titleOf } from "./table.js";
import { may } from "./user.js";
import { button, field, heading, list, nothing, pill, row, select, soft, switches, warning } from "./widgets.js";

const PAGE = 100;
const MOST_COLUMNS = 4;
const timeOf = (table) => table.changed_at ?? table.created_at;
const descending = (key) => (a, b) => (key(b) ?? -Infinity) - (key(a) ?? -Infinity) || 0;
const ORDERS = {
  Name: () => 0, // the server's order
  Largest: descending((table) => table.bytes),
  "Most rows": descending((table) => table.rows),
  Newest: descending((table) => timeOf(table) && Date.parse(timeOf(table))),
  Oldest: descending((table) => timeOf(table) && -Date.parse(timeOf(table))),
};

export async function catalogView({ query, signal }) {
  const choice = await contextChoice(query.context);
  choice.querySelector('option[value=""]')?.remove();
  choice.onchange = () => (location.hash = withQuery("#/catalog", { context: choice.value }));
  const [context, place] = [choice.value, h("div.stack")];
  const show = (name) => (location.hash = withQuery("#/catalog", { context, dropped: name === "Dropped" }));
  const parts = may("jobs:start") && switches(["Tables", "Dropped"], query.dropped ? "Dropped" : "Tables", show);

  async function load() {
    if (query.dropped) return fill(place, await droppedTables(context, load));
    const catalog = await get(withQuery(path`contexts/${context}/catalog`, { details: true }), { signal });
    const content = query.table ? tablePage(context, catalog, query, load) : tableList(context, catalog.tables, query);
    fill(place, catalog.warnings.map((text) => warning(text)), content);
  }

  if (!context) fill(place, nothing(may("contexts:read") ? "No contexts are running." : "Enter the name of a context."));
  else if (may("contexts:read") && (await get(path`contexts/${context}`).catch(() => ({}))).asleep)
    fill(place, row(soft(`${context} is asleep.`), action("Wake", load)));
  else await load().catch((error) => fill(place, problem(error)));
  return [!query.table && heading("Catalog", parts, field("Context", choice)), place];
}

function tableList(context, tables, query) {
  const hint = "Search tables, columns and comments";
  const search = h("input.gap", { type: "search", placeholder: hint, "aria-label": hint, value: query.search, autofocus: true });
  const order = select(Object.keys(ORDERS), query.order);
  const [total, body] = [soft(), h("div.stack.tables")];
  const textOf = (...parts) => parts.filter(Boolean).join("\n").toLowerCase();
  const columnText = ({ name, comment }) => textOf(name, comment);
  const texts = new Map();

  function draw(shown = PAGE) {
    const words = search.value.toLowerCase().split(/\s+/).filter(Boolean);
    if (words.length && !texts.size)
      for (const table of tables) texts.set(table, textOf(titleOf(table), table.comment, ...(table.columns ?? []).map(columnText)));
    const found = tables.filter((table) => words.every((word) => texts.get(table).includes(word))).sort(ORDERS[order.value]);
    const matching = ({ columns = [] }) => columns.filter((column) => words.some((word) => columnText(column).includes(word)));
    const columns = {
      Table: (table) => [
        tableLink(context, table),
        table.comment && h("div.excerpt", { title: table.comment }, table.comment),
        matchingColumns(matching(table)),
      ],
      Kind: ({ kind, type }) => kind ?? type.toLowerCase(),
      Rows: ({ rows }) => rows?.toLocaleString("en"),
      Size: ({ bytes: size }) => Number.isInteger(size) && bytes(size),
      Changed: (table) => timeOf(table) && moment(timeOf(table)),
    };
    fill(total, words.length > 0 && `${found.length.toLocaleString("en")} of `, count(tables.length, "table"));
    update(
      body,
      list(found.slice(0, shown), columns, words.length ? "No table, column or comment matches." : "No tables yet."),
      found.length > shown && row(button("Show more", () => draw(2 * shown))),
    );
  }

  search.oninput = order.oninput = () => draw();
  // Browsers limit how often the address may change, so it does not follow each keystroke.
  search.onchange = order.onchange = () =>
    history.replaceState(null, "", withQuery("#/catalog", { context, search: search.value, order: order.value }));
  draw();
  return h("section.card.stack", { "aria-label": "Tables" }, row(search, total, field("Sort by", order)), body);
}

function matchingColumns(columns) {
  const shown = columns.slice(0, MOST_COLUMNS).map(({ name, comment }) => h("span.pill.busy", name, comment && `: ${comment}`));
  return columns.length > 0 && row(shown, columns.length > MOST_COLUMNS && pill(`${columns.length - MOST_COLUMNS} more`));
}

async function droppedTables(context, reload) {
  const found = await recordsOf(context, "show tables dropped");
  const askUndrop = (table) =>
    confirm({
      title: `Restore ${titleOf(table)}?`,
      body: h("p", `The table returns for all users of ${context}, with the rows that it had when it was dropped.`),
      verb: "Restore",
      async act() {
        await recordsOf(context, `undrop table ${sqlNameOf(table)}`);
        await reload();
        return `${titleOf(table)} was restored.`;
      },
    });
  const columns = {
    Table: (table) => h("strong", titleOf(table)),
    Rows: ({ rows }) => rows?.toLocaleString("en"),
    Size: ({ bytes: size }) => bytes(size),
    Dropped: ({ dropped_at: at }) => moment(at),
    "Kept until": ({ expires_at: at }) => moment(at),
    "": (table) => button("Restore", () => askUndrop(table)),
  };
  const tables = found.map((table) => ({ ...table, schema: table.namespace, name: table.tableName }));
  return h("section.card.tables", { "aria-label": "Dropped tables" }, list(tables, columns, "No dropped table can be restored."));
}
