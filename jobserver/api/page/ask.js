// The Query view. Its address holds the active tab. Opening an address never runs it: a link could drop a table.

import { catalogTree } from "./catalog.js";
import { connection } from "./connection.js";
import { contextChoice } from "./contexts.js";
import { action, tell } from "./dialogs.js";
import { fill, h, update } from "./dom.js";
import { quoted, sqlEditor } from "./editor.js";
import { enginePill, engineReasons, replicaPill } from "./engine.js";
import { problem } from "./errors.js";
import { count, duration, parse, path, withQuery } from "./format.js";
import { queryHistory } from "./history.js";
import { reusedPill } from "./jobs.js";
import { fileLoader } from "./load.js";
import { parameterFields } from "./parameters.js";
import { downloads } from "./queries.js";
import { follow, get, request } from "./requests.js";
import { rowsView } from "./rows.js";
import { savedQueries, saveQuery } from "./saved.js";
import { splitter } from "./splitter.js";
import { statementsIn } from "./statements.js";
import { closeTab, endSession, isPending, openTab, restore, runInTab, saveTabs, tabs } from "./tabs.js";
import { may } from "./user.js";
import { button, field, form, nothing, notice, row, soft, switches } from "./widgets.js";

export async function askView({ query, signal }) {
  const context = await contextChoice();
  if (signal.aborted) return null;
  const [strip, session, answer] = [h("div.tabs"), h("div.row"), h("section.card.stack.result", { "aria-label": "Result" })];
  const go = h("button.primary", { title: "Ctrl + Enter" }, "Run query");
  const catalog = catalogTree({ open, insert: (text) => editor.insert(text) });
  const editor = sqlEditor(catalog, edited, signal);
  const parameters = parameterFields();
  let [tab, drawing] = [null, new AbortController()];

  function show(next) {
    tab = next;
    tabs.active = tab.id;
    if (tab.context !== undefined) context.choose(tab.context);
    tab.context = context.value;
    parameters.fit(tab.sql, tab.args);
    editor.show(tab);
    catalog.show(tab);
    remember();
    draw();
  }

  function open(content, options) {
    show(openTab({ ...content, context: content.context ?? tab.context }, options));
  }

  function close(closed) {
    closeTab(closed);
    show(closed === tab ? (tabs.all.at(-1) ?? openTab({ context: tab.context })) : tab);
  }

  function edited() {
    tab.sql = editor.text();
    parameters.fit(tab.sql);
    saveTabs();
  }

  /** Not called for each keystroke, because browsers limit how often the address may change. */
  function remember() {
    if (signal.aborted) return;
    tab.args = parameters.values();
    saveTabs();
    const args = Object.keys(tab.args).length > 0 && JSON.stringify(tab.args);
    const look = tab.looks[lastStatement(tab.sql)];
    const state = { context: tab.context, adhoc: !tab.context && context.length > 1, sql: tab.sql, args, ...look };
    history.replaceState({ tab: tab.id }, "", withQuery("#/ask", state));
  }

  function draw(changed = tab) {
    const add = button("+", () => open({}, { replaceEmpty: false }), { class: "quiet", "aria-label": "New tab" });
    update(strip, tabs.all.map((each) => tabOf(each, each === tab, show, close)), add);
    if (changed !== tab) return;
    go.disabled = context.disabled = Boolean(tab.running);
    const title = `Ends session ${tab.session} with its temporary views, variables and settings`;
    fill(session, tab.session && button("End session", () => reset(tab.context), { title }));
    editor.mark(tab.outcomes.at(-1));
    drawing.abort();
    drawing = new AbortController();
    fill(answer, outcomesOf(tab, AbortSignal.any([signal, drawing.signal]), { draw, remember }));
  }

  function reset(name) {
    endSession(tab);
    show(Object.assign(tab, { context: name }));
  }

  function run() {
    const statements = editor.statements();
    tab.args = parameters.values();
    if (!tab.running && statements.length) runInTab(tab, statements);
    remember();
  }

  const save = () => tab.sql.trim() && saveQuery(tab.name, { ...tab, args: parameters.values() });
  const saveButton = may("jobs:start") && button("Save", save);
  const box = form(
    run,
    strip,
    editor.element,
    parameters.element,
    h("div.row.actions", go, session, saveButton, button("Share", () => share(remember)), field("Context", context)),
  );
  parameters.element.onchange = remember;
  editor.element.addEventListener("focusout", remember);
  context.onchange = () => reset(context.value);
  tabs.addEventListener("outcome", ({ detail }) => draw(detail), { signal });
  tabs.addEventListener("catalog", () => catalog.show(tab, { reload: true }), { signal });
  show(tabFor(query));
  const loaded = (name) => {
    catalog.show(tab, { reload: true });
    if (!tab.sql) open({ sql: `select * from ${quoted(name)} limit 100` });
  };
  const past = may("jobs:read") && [savedQueries(signal, open), queryHistory(signal, open)];
  return h(
    "div.columns.workbench",
    h("div", h("section.card.query", { "aria-label": "Query" }, box), splitter(editor.element, signal), answer),
    h("aside.stack", catalog.element, may("jobs:start") && fileLoader(context, signal, loaded), past),
  );
}

/** An address holds the chart of the last statement, whose result a run shows. */
const lastStatement = (script) => statementsIn(script).at(-1)?.sql;

/** The tab that an address stands for. A link opens a new tab, so it never overwrites a statement. */
function tabFor({ context, adhoc, sql = "", args = "{}", view, x, y, series }) {
  const [named, active] = [adhoc ? "" : context, tabs.all.find(({ id }) => id === tabs.active)];
  const visited = tabs.all.find(({ id }) => id === history.state?.tab);
  if (visited || (active && !sql && [undefined, active.context].includes(named))) return visited ?? active;
  return openTab({ context: named, sql, args: parse(args), looks: { [lastStatement(sql)]: { view, x, y, series } } });
}

function tabOf(tab, isActive, show, close) {
  const name = tab.name ?? `Query ${tab.id}`;
  return h(
    "div",
    { "aria-current": isActive && "true" },
    button(name, () => show(tab), { class: tab.running ? "waiting" : "", title: tab.sql.slice(0, 300) }),
    button("×", () => close(tab), { "aria-label": `Close ${name}` }),
  );
}

function outcomesOf(tab, signal, { draw, remember }) {
  const outcome = tab.outcomes[tab.shown] ?? tab.outcomes.at(-1);
  if (!outcome) return nothing("Run a query to see its result here. Ctrl + Enter runs the selection or the whole tab.");
  const names = tab.outcomes.map((_, at) => `Statement ${at + 1}`);
  const choose = (name) => draw(Object.assign(tab, { shown: names.indexOf(name) }));
  const link = outcome.jobId && may("jobs:read") && h("a", { href: path`#/jobs/${outcome.jobId}` }, "Open job");
  const choice = names.length > 1 && row(switches(names, names[tab.outcomes.indexOf(outcome)], choose));
  if (outcome.error) return [choice, problem(outcome.error), link && row(link)];
  if (isPending(outcome)) {
    restore(tab, outcome);
    return [choice, progressOf(outcome, link, signal)];
  }
  const { result, reused, engine, replica, affectedRows, warnings = [] } = outcome.answer;
  const [rows, hasColumns] = [count(result.rows.length, "row"), result.schema.length > 0];
  const notes = warnings.map((text) => h("p.warn", text));
  const truncation = `Showing only the first ${rows}. Summaries and charts omit the rest; downloads do not.`;
  return [
    choice,
    hasColumns && rowsView(result, (tab.looks[outcome.asked.sql] ??= {}), remember),
    h("div.notes", result.truncated && h("p.warn", truncation), notes, engineReasons(engine)),
    row(
      soft(`${hasColumns ? rows : "Done"} in ${duration(outcome.seconds)}${changesOf(affectedRows)}`),
      reused && reusedPill(),
      enginePill(engine),
      replicaPill(replica),
      link,
      h("span.gap"),
      hasColumns && downloads(outcome.asked, outcome.answer, tab.name),
    ),
  ];
}

function changesOf(affectedRows) {
  if (!affectedRows) return "";
  const kinds = ["inserted", "updated", "deleted"].filter((kind) => affectedRows[kind]);
  return `: ${kinds.map((kind) => `${count(affectedRows[kind], "row")} ${kind}`).join(", ") || "0 rows affected"}`;
}

/** Shows what a query is waiting for, until it starts. */
function progressOf(outcome, link, signal) {
  const [status, address] = [h("p.waiting", "Running …"), path`jobs/${outcome.jobId}`];
  if (link) {
    follow(signal, async () => {
      const job = await get(address, { signal });
      fill(status, job.waitingFor?.message ?? "Running …");
      return !["QUEUED", "RESTARTING"].includes(job.status);
    });
  }
  const stop = () => {
    outcome.isLast = true; // even if the job ends before the request arrives
    return request("DELETE", address);
  };
  return row(status, link, outcome.jobId && may("jobs:delete") && action("Stop", stop));
}

async function share(updateAddress) {
  updateAddress();
  const address = connection.base + location.hash;
  try {
    await navigator.clipboard.writeText(address);
    notice("The link to this query was copied.");
  } catch {
    // pages from plain HTTP have no clipboard
    tell(
      "Share this query",
      field("Link", h("input", { value: address, readonly: true, onfocus: (event) => event.target.select() })),
    );
  }
}
