// The catalog beside the editor: a tree of schemas, tables, views and columns, and the context's other named objects.

import { action, confirm } from "./dialogs.js";
import { fill, h } from "./dom.js";
import { quoted } from "./editor.js";
import { problem } from "./errors.js";
import { age, bytes, count, moment, path, withQuery } from "./format.js";
import { runQuery } from "./queries.js";
import { get, request } from "./requests.js";
import { streamsLink } from "./streams.js";
import { tableAddress } from "./table.js";
import { may } from "./user.js";
import { button, card, code, nothing, pill, row, soft } from "./widgets.js";

const SHOWN = 100;
const OWN = { catalog: "spark_catalog", schema: "default" }; // where named DataFrames are

/**
 * Returns { element, show, tables, functions, columnsOf }. `open` gets a new tab, and `insert` a name for the editor.
 * The catalog is not polled, because an open page must not keep a context awake.
 */
export function catalogTree({ open, insert }) {
  const filter = h("input", { type: "search", placeholder: "Filter by name", "aria-label": "Filter by name", oninput: draw });
  const [place, messages, expanded] = [h("div.catalog.tree"), h("div.stack"), new Map()];
  const refresh = action("Refresh", () => show(source, { reload: true }), { class: "quiet" });
  const element = card("Catalog", h("div.stack", filter, messages, place), refresh);
  const tree = { element, show, columnsOf, tables: [], functions: [] };
  let [source, others] = [{}, []];

  async function show({ context, session }, { reload = false, wake = false } = {}) {
    if (!reload && context === source.context && session === source.session) return;
    const wanted = (source = { context, session });
    const found = await read(wanted, wake).catch((error) => ({ errors: [error] }));
    if (wanted !== source) return;
    const wakeUp = action("Wake", () => show(source, { reload: true, wake: true }));
    fill(messages, found.asleep && row(soft(`${context} is asleep.`), wakeUp), found.errors?.map(problem));
    Object.assign(tree, { tables: found.tables ?? [], functions: found.functions ?? [] });
    others = found.others ?? [];
    draw();
  }

  function columnsOf(table) {
    const query = { catalog: table.catalog, schema: table.schema, table: table.name, session: source.session };
    table.columns ??= get(withQuery(path`contexts/${source.context}/columns`, query)).then(({ columns, warnings }) =>
      warnings.length ? Promise.reject(new Error(warnings[0])) : columns,
    );
    return table.columns;
  }

  /** A node of the tree. Its children are made when it is first opened, and it stays open when the tree is drawn again. */
  function node(key, isOpen, summary, children) {
    const body = h("div");
    const ontoggle = async ({ target }) => {
      expanded.set(key, target.open);
      if (target.open && !body.hasChildNodes()) fill(body, await children().catch(problem));
    };
    return h("details", { open: expanded.get(key) ?? isOpen, ontoggle }, h("summary", summary), body);
  }

  function draw() {
    const matches = ({ name }) => name.toLowerCase().includes(filter.value.toLowerCase());
    const groups = [...Map.groupBy([...tree.tables, ...others].filter(matches), groupOf)];
    const entries = (items) => async () => [
      items.slice(0, SHOWN).map((item) => entry(item, groups.length === 1 && items.length <= 2)),
      items.length > SHOWN && soft(`and ${items.length - SHOWN} more; filter by name to find them`),
    ];
    filter.hidden = tree.tables.length < 10 && !filter.value;
    fill(
      place,
      groups.map(([name, items]) => node(name, groups.length < 6, soft(name), entries(items))),
      !groups.length && !messages.hasChildNodes() && nothing(filter.value ? "No name matches." : "No tables yet."),
    );
  }

  function entry(item, isOpen) {
    const { name, type } = item;
    const column = (each) => [h("dt", button(each.name, () => insert(quoted(each.name)), { class: "link" })), h("dd", each.type)];
    const sql = `select * from ${item.path} limit 100`;
    const select = () => (item.schema ? open({ sql }) : insert(`;\n${sql}`)); // a temporary view exists only in this tab
    const drop = () => askDrop(source, item, () => show(source, { reload: true }));
    return node(`${groupOf(item)}.${name}`, isOpen, labelOf(item), async () => [
      item.object?.derived && derivationOf(item.object.derived, source.context),
      type && (await columnsOf(item).then((columns) => h("dl.schema", columns.map(column)), problem)),
      item.object && factsOf(item.object),
      row(
        type && button("Select", select, { "aria-label": `Select from ${name}` }),
        item.schema ? h("a.button", { href: tableAddress(source.context, item), "aria-label": `Details of ${name}` }, "Details") : null,
        may(item.object ? "contexts:delete" : "jobs:start") && button("Drop", drop, { "aria-label": `Drop ${name}` }),
      ),
    ]);
  }

  return tree;
}

function labelOf({ name, type, object: { kind = type.toLowerCase(), rows, state, derived } = {} }) {
  const facts = [derived?.kind, Number.isInteger(rows) ? count(rows, "row") : !derived && kind];
  const trouble = state === "damaged" ? pill(state) : derived?.error ? pill("error") : derived?.problems && pill("problems", "warn");
  return [h("strong", { title: name }, name), " ", trouble || h("small", facts.filter(Boolean).join(" · "))];
}

/** How a materialized view or a streaming table gets its rows. A user who may only query it gets few of these facts. */
function derivationOf({ kind, mode, reason, comment, definition, sources, schedule, error, problems }, context) {
  const facts = { Kind: kind, Mode: mode, Reason: reason, Sources: sources?.join(", "), Schedule: schedule, Comment: comment };
  const fact = ([title, text]) => (text ? h("div", h("small", `${title}: ${text}`)) : null);
  return h(
    "div.stack.derivation",
    error ? problem(new Error(error)) : null,
    problems ? code(problems) : null,
    h("div", Object.entries(facts).map(fact), mode === "streaming" && h("small", streamsLink({ name: context }))),
    definition ? code(definition) : null,
  );
}

function factsOf({ bytes: size, version, changed_at: at, age_seconds: seconds }) {
  const facts = [size && bytes(size), `version ${version?.replace(/\b0+\B/g, "") ?? "not stored"}`];
  return h("p", h("small", facts.filter(Boolean).join(" · "), at && h("div", `changed ${age(seconds)} ago, at `, moment(at))));
}

const sqlName = (...parts) => parts.flat().filter(Boolean).map(quoted).join(".");
const groupOf = ({ type, catalog, schema }) =>
  !type ? "Other named objects" : !schema ? "Temporary views" : catalog === OWN.catalog ? schema : `${catalog}.${schema}`;

function tableOf(object) {
  const schema = object.table_schema ?? OWN.schema;
  const name = object.name.slice(schema === OWN.schema ? 0 : schema.length + 1).toLowerCase();
  return { ...OWN, schema, name, type: "TABLE", object };
}

/** Joins the catalog with the named objects, which add sizes and versions. Either may be unavailable to the user. */
async function read({ context, session }, wake) {
  if (!context) return {};
  const [address, errors] = [path`contexts/${context}`, []];
  if (may("contexts:read") && !wake && (await get(address)).asleep) return { asleep: true };
  const unavailable = (error) => (error.status === 403 || errors.push(error), {});
  const [{ tables = [], functions, warnings = [] }, objects] = await Promise.all([
    get(withQuery(`${address}/catalog`, { session })).catch(unavailable),
    may("contexts:read") ? get(`${address}/objects`) : [],
  ]);
  const frames = objects.filter(({ kind }) => kind === "dataframe").map(tableOf);
  const keyOf = ({ catalog, schema, name }) => sqlName(catalog, schema, name);
  const stored = new Set(frames.map(keyOf));
  const isOwn = ({ catalog, schema }) => catalog === OWN.catalog && schema === OWN.schema;
  const all = [...frames, ...tables.filter((table) => !stored.has(keyOf(table)))];
  all.sort((a, b) => groupOf(a).localeCompare(groupOf(b)) || a.name.localeCompare(b.name));
  const pathOf = (table) =>
    sqlName(table.catalog !== OWN.catalog && table.catalog, !isOwn(table) && table.schema.split("."), table.name);
  return {
    tables: all.map((table) => ({ ...table, path: pathOf(table) })),
    others: objects.filter(({ kind }) => kind !== "dataframe").map((object) => ({ name: object.name, object })),
    functions,
    errors: [...errors, ...warnings.map((text) => new Error(text))],
  };
}

function askDrop({ context, session }, { catalog, schema, name, type, object }, dropped) {
  confirm({
    title: `Drop ${name}?`,
    body: [
      h("p", `${name} is deleted ${schema === "" ? "from this tab's session" : `for all users of ${context}`}.`),
      object?.is_table && h("p", "Until the context's undo period ends, UNDROP TABLE or the Catalog view can restore it."),
    ],
    verb: "Drop",
    danger: true,
    async act() {
      if (object) await request("DELETE", path`contexts/${context}/objects/${object.name}`);
      else await runQuery({ context, session, sql: `drop ${type} ${sqlName(catalog, schema.split("."), name)}` });
      await dropped();
      return `${name} was dropped.`;
    },
  });
}
