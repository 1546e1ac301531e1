// The parameters of a statement (:name), each with a field for its value.

import { fill, h } from "./dom.js";
import { parse } from "./format.js";
import { field } from "./widgets.js";

const QUOTED_OR_COMMENT = /'(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*"|`[^`]*`|--[^\n]*|\/\*.*?\*[/]/gs;
const PARAMETER = /(?<![\p{L}\d_:)\]]):([\p{L}_][\p{L}\d_]*)/gu;

export function namesIn(sql) {
  const bare = sql.replace(QUOTED_OR_COMMENT, (found) => (found[0] === "`" ? "name" : " "));
  return [...new Set([...bare.matchAll(PARAMETER)].map((found) => found[1]))];
}

/** What is typed is JSON (5, true, "5", [1, 2]), or else a text. */
function valueOf(typed) {
  try {
    return parse(typed);
  } catch {
    return typed;
  }
}

const typedFor = (value) => (typeof value === "string" && valueOf(value) === value ? value : JSON.stringify(value));

export function parameterFields() {
  const element = h("div.fields");
  const inputs = new Map(); // keeps a value while its name is being retyped
  let names = [];
  return {
    element,
    /** Shows the fields that a statement needs; with `values`, these in place of what was typed. */
    fit(sql, values) {
      if (values) inputs.clear();
      names = namesIn(sql);
      for (const name of names.filter((each) => !inputs.has(each))) {
        inputs.set(name, h("input", { value: typedFor(values?.[name]), placeholder: '5, north, "007", [1, 2]' }));
      }
      fill(
        element,
        names.map((name) => field(`:${name}`, inputs.get(name))),
      );
    },
    values: () => Object.fromEntries(names.map((name) => [name, valueOf(inputs.get(name).value)])),
  };
}
