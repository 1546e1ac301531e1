// The page of one table in the Catalog view. It runs a statement only when the user opens a tab that needs one.

import { connection } from "./connection.js";
import { action, confirm, tell } from "./dialogs.js";
import { fill, h } from "./dom.js";
import { quoted } from "./editor.js";
import { problem } from "./errors.js";
import { bytes, moment, path, textOf, withQuery } from "./format.js";
import { highlighted } from "./highlight.js";
import { runQuery } from "./queries.js";
import { get } from "./requests.js";
import { rowsView } from "./rows.js";
import { createToken, may, user } from "./user.js";
import { button, card, code, heading, list, nothing, pill, row, soft, switches } from "./widgets.js";

const OWN = "spark_catalog";
const SAMPLE = 100;
const MOST_NEIGHBORS = 12;
const WITH_HISTORY = ["stored table", "streaming table", "named DataFrame"];
const FOR_ICEBERG = [...WITH_HISTORY, "materialized view"];

// The listing quotes those parts of a schema's name that contain a dot.
const PARTS = /`((?:[^`.]|``)*\.(?:[^`]|``)*)`(?=\.|$)|[^.]+/g;
const schemaParts = (schema) => [...schema.matchAll(PARTS)].map(([part, inner]) => inner?.replaceAll("``", "`") ?? part);
const partsOf = ({ catalog = OWN, schema, name }) => [catalog, ...schemaParts(schema), name];
const isSame = (one, other) => ["catalog", "schema", "name"].every((key) => one[key] === other[key]);
export const sqlNameOf = (table) => partsOf(table).map(quoted).join(".");
export const titleOf = ({ catalog = OWN, schema, name }) => [catalog !== OWN && catalog, schema, name].filter(Boolean).join(".");
export const tableAddress = (context, { catalog, schema, name }) =>
  withQuery("#/catalog", { context, catalog: catalog !== OWN && catalog, schema, table: name });
export const tableLink = (context, table) => h("a", { href: tableAddress(context, table) }, titleOf(table));

async function resultOf(context, sql) {
  if (sql.includes("${")) throw new Error("SQL cannot name this table, because Spark replaces ${…} with a variable.");
  return (await runQuery({ context, sql }, { limit: "all" })).result;
}

/** Runs a statement, and resolves to its rows as objects. */
export async function recordsOf(context, sql) {
  const { schema, rows } = await resultOf(context, sql);
  return rows.map((values) => Object.fromEntries(schema.map(({ name }, at) => [name, values[at]])));
}

/** `query` is that of the address, and keeps the open tab for `reload`. */
export function tablePage(context, { tables, dependencies = [] }, query, reload) {
  const table = tables.find((each) => isSame(each, { catalog: query.catalog ?? OWN, schema: query.schema, name: query.table }));
  const back = h("a", { href: withQuery("#/catalog", { context }) }, context);
  if (!table) return nothing(`There is no table ${query.table} that you may read in `, back, ".");
  const name = sqlNameOf(table);
  const tabs = {
    Columns: () => columnsOf(context, table),
    "Sample rows": () => sampleOf(context, name),
    ...((table.definition || (may("jobs:start") && table.type === "TABLE")) && { Definition: () => definitionOf(context, table) }),
    ...(may("jobs:start") && WITH_HISTORY.includes(table.kind) && { History: () => historyOf(context, table, reload) }),
    "Read elsewhere": () => recipesFor(context, table),
  };
  const main = h("section.card.stack", { "aria-label": "Table" });

  async function open(tab) {
    const body = h("div.stack", h("p.waiting", "Loading …"));
    fill(main, row(switches(Object.keys(tabs), (query.tab = tab), open)), body);
    fill(body, await tabs[tab]().catch(problem));
  }

  open(Object.keys(tabs).includes(query.tab) ? query.tab : "Columns");
  const ask = h("a.button", { href: withQuery("#/ask", { context, sql: `select * from ${name} limit 100` }) }, "Query");
  return [
    heading([back, soft("/"), titleOf(table), table.kind && h("span.pill.plain", table.kind)], ask),
    table.comment && h("p.comment", table.comment),
    h("div.columns", main, h("div.stack", table.kind && card("Details", detailsOf(table)), lineageOf(context, table, dependencies))),
  ];
}

function detailsOf({ rows, bytes: size, format, layout, created_at: created, changed_at: changed }) {
  const facts = {
    Rows: rows?.toLocaleString("en"),
    Size: Number.isInteger(size) && bytes(size),
    Format: format,
    Layout: layout && h("code", layout),
    Created: created && moment(created),
    Changed: changed && moment(changed),
  };
  return h("dl.facts", Object.entries(facts).map(([title, value]) => (value ? [h("dt", title), h("dd", value)] : null)));
}

/** The direct sources above the table, and its direct dependents below it. */
function lineageOf(context, table, dependencies) {
  const nodeOf = (end) =>
    h("li", end.schema && end.kind ? tableLink(context, end) : end.schema ? titleOf(end) : end.name, h("small", end.kind));
  const level = (title, own, other) => {
    const ends = dependencies.filter((pair) => isSame(pair[own], table)).map((pair) => pair[other]);
    const rest = ends.slice(MOST_NEIGHBORS);
    const more = button(`${rest.length} more`, () => tell(title, h("ul", rest.map((end) => h("li", titleOf(end))))), { class: "link" });
    return ends.length > 0 && h("ul", { "aria-label": title }, ends.slice(0, MOST_NEIGHBORS).map(nodeOf), rest.length > 0 && h("li", more));
  };
  const [sources, dependents] = [level("Sources", "dependent", "source"), level("Dependents", "source", "dependent")];
  const graph = h("div.lineage", sources, h("strong", titleOf(table)), dependents);
  return card("Lineage", sources || dependents ? graph : soft("No sources or dependents are known."));
}

async function columnsOf(context, { catalog, schema, name, columns, checks = {} }) {
  const address = withQuery(path`contexts/${context}/columns`, { catalog, schema, table: name });
  const cells = {
    Column: (column) => h("strong", column.name),
    Type: (column) => [h("code", column.type), " ", column.nullable === false && pill("not null")],
    Default: (column) => h("code", column.default),
    Comment: (column) => column.comment,
  };
  const constraints = { Constraint: ([title]) => h("strong", title), Check: ([, condition]) => h("code", condition) };
  return [
    list(columns ?? (await get(address)).columns, cells, "The table has no columns."),
    Object.keys(checks).length > 0 && list(Object.entries(checks), constraints),
  ];
}

async function sampleOf(context, from) {
  const result = await resultOf(context, `select * from ${from} limit ${SAMPLE}`);
  return [rowsView(result), result.rows.length === SAMPLE && h("small", `Showing only the first ${SAMPLE} rows.`)];
}

async function definitionOf(context, table) {
  const sql = table.definition ?? (await resultOf(context, `show create table ${sqlNameOf(table)}`)).rows[0][0];
  return h("pre.snippet", { tabindex: 0 }, highlighted(sql));
}

async function historyOf(context, table, reload) {
  const [name, title] = [sqlNameOf(table), titleOf(table)];
  const preview = (version) => async () => {
    const rows = await sampleOf(context, `${name} version as of ${version}`);
    tell(`Sample rows of version ${version}`, rows).classList.add("wide");
  };
  const askRestore = (version) => () =>
    confirm({
      title: `Restore version ${version} of ${title}?`,
      body: h("p", `For all users of ${context}, this version replaces the current rows and columns, which move to the history.`),
      verb: "Restore",
      danger: true,
      async act() {
        await resultOf(context, `restore table ${name} to version as of ${version}`);
        await reload();
        return `${title} was restored to version ${version}.`;
      },
    });
  return list(await recordsOf(context, `describe history ${name}`), {
    Version: ({ version }) => textOf(version),
    Rows: ({ rows }) => rows?.toLocaleString("en"),
    Size: ({ bytes: size }) => bytes(size),
    Replaced: ({ replaced_by: by, replaced_at: at }) => (at ? [moment(at), " by ", by] : pill("current", "good")),
    "Kept until": ({ expires_at: at }) => at && moment(at),
    "": ({ version, replaced_at: at }) =>
      at && row(action("Preview", preview(textOf(version))), button("Restore", askRestore(textOf(version)))),
  });
}

/** The recipes of docs/guides/clients/iceberg.md. */
async function recipesFor(context, { kind, schema, name }) {
  if (!FOR_ICEBERG.includes(kind))
    return h("p", "The Iceberg catalog lacks this table. Query it over JDBC or REST, or copy it with CREATE TABLE … AS SELECT.");
  const [uri, json] = [`${connection.base}iceberg`, JSON.stringify];
  const [text, word] = ["'", '"'].map((quote) => (value) => quote + value.replaceAll(quote, quote + quote) + quote);
  const recipes = {
    DuckDB: [
      `ATTACH ${text(context)} AS lake (TYPE iceberg, ENDPOINT ${text(uri)}, TOKEN 'TOKEN');`,
      `SELECT * FROM lake.${word(schema)}.${word(name)};`,
    ],
    Python: [
      'from pyiceberg.catalog.rest import RestCatalog  # pip install "pyiceberg[pyarrow]"\n',
      `catalog = RestCatalog("lake", uri=${json(uri)}, warehouse=${json(context)}, token="TOKEN")`,
      `rows = catalog.load_table((${json(schema)}, ${json(name)})).scan().to_arrow()`,
    ],
  };
  return [
    Object.entries(recipes).map(([title, lines]) => h("div.snippet", { role: "group", "aria-label": title }, h("h3", title), code(lines.join("\n")))),
    user.name && row(soft("Replace TOKEN with an API token that may query the table."), button("Create API token", createToken)),
  ];
}
