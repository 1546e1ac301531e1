// The pieces that all views are made of.

import { h } from "./dom.js";

const TONES = {
  good: ["finished", "alive", "ok", "joined", "hot"],
  busy: ["running", "move", "cached", "warm"],
  warn: ["queued", "restarting", "started", "stopping", "draining", "drained", "unknown", "failover"],
  bad: ["error", "killed", "lost", "failed", "damaged", "rewind"],
};

export const toneOf = (state) => Object.keys(TONES).find((tone) => TONES[tone].includes(state.toLowerCase())) ?? "plain";
export const pill = (state, tone = toneOf(state)) => h(`span.pill.${tone}`, state.toLowerCase());
export const soft = (...text) => h("span.soft", text);
export const nothing = (...text) => h("p.nothing", text);
export const warning = (...text) => h("p.message.warn", text);
export const row = (...children) => h("div.row", children);
export const heading = (title, ...beside) => h("div.heading", h("h1", title), row(beside));
export const button = (text, onclick, more = {}) => h("button", { type: "button", onclick, ...more }, text);
export const code = (text) => h("pre", { tabindex: 0 }, text);

export function card(title, body, ...actions) {
  return h("section.card", { "aria-label": title }, h("div.heading", h("h2", title), row(actions)), body);
}

export function field(label, control, hint) {
  control.setAttribute("aria-label", label);
  return h("label.field", h("span", label), control, hint && h("small", hint));
}

export const checkbox = (name, label) => h("label.check", h("input", { type: "checkbox", name }), label);

/** A choice among values, or pairs of a value and its text. */
export function select(choices, chosen, attributes = {}) {
  const pairs = choices.map((choice) => (Array.isArray(choice) ? choice : [choice, choice]));
  return h(
    "select",
    attributes,
    pairs.map(([value, text]) => h("option", { value, selected: value === chosen }, text)),
  );
}

/** Buttons of which one is pressed. */
export function switches(names, chosen, choose) {
  return h(
    "div.switches",
    names.map((name) => button(name, () => choose(name), { "aria-pressed": String(name === chosen) })),
  );
}

/** A table that becomes a list on a phone. `columns`: for each title, how its cell is made from an item. */
export function list(items, columns, none) {
  if (!items.length) return nothing(none);
  const cells = (item) => Object.entries(columns).map(([title, cell]) => h("td", { "data-title": title }, h("div", cell(item))));
  return h(
    "table.list",
    h(
      "thead",
      h(
        "tr",
        Object.keys(columns).map((title) => h(title ? "th" : "td", title)),
      ),
    ),
    h(
      "tbody",
      items.map((item) => h("tr", cells(item))),
    ),
  );
}

/** A labeled gauge. It changes color when `used` approaches `total`. */
export function meter(label, used, total, text) {
  const share = total > 0 ? Math.min(used / total, 1) : 0;
  return h(
    `div.meter.${share >= 0.9 ? "warn" : "busy"}`,
    row(h("small.gap", label), h("small", text)),
    h(
      "div.bar",
      { role: "meter", "aria-label": label, "aria-valuenow": used, "aria-valuemax": total, "aria-valuetext": text },
      h("span", { style: `width: ${100 * share}%` }),
    ),
  );
}

/** A form that stays on the page. `submit` gets the values of its named controls. */
export function form(submit, ...children) {
  const onsubmit = (event) => {
    event.preventDefault();
    submit(Object.fromEntries(new FormData(event.target)));
  };
  const onkeydown = (event) => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    event.currentTarget.requestSubmit();
  };
  return h("form.stack", { onsubmit, onkeydown }, children);
}

/** Says for a few seconds that something is done. */
export function notice(text) {
  const shown = h("p", text);
  document.getElementById("notices").append(shown);
  setTimeout(() => shown.remove(), 6000);
}

/** Lets the browser save a file. */
export function save(name, blob) {
  const href = URL.createObjectURL(blob);
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
