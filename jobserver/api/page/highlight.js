// Syntax highlighting for Spark SQL. It creates text nodes only, so a statement can never become markup.

import { fill, h } from "./dom.js";

const LONGEST = 50_000; // longer statements stay plain, because highlighting them would delay typing
const KEYWORDS = new Set(
  `add all alter analyze and anti any as asc between both by cache call cascade case cast catalog catalogs cluster collate column
  columns comment create cross cube current database databases declare delete desc describe distinct distribute div drop else end
  escape except exists explain extended external false fetch filter first following for formatted from full function functions
  global grant group grouping having if ilike in inner insert intersect interval into is join last lateral left like limit
  location matched merge minus natural not null nulls of offset on options or order outer over overwrite partition partitioned
  pivot preceding qualify range recursive refresh regexp rename replace reset right rlike rollup row rows schema schemas select
  semi set sets show some sort table tables tablesample tblproperties temp temporary then to true truncate unbounded uncache
  union unpivot update use using values variable view views when where window with within`.split(/\s+/),
);
const ALSO_FUNCTIONS = new Set(["first", "if", "last", "left", "range", "replace", "right", "window"]);
const TOKEN = new RegExp(
  [
    /(?<comment>--[^\n]*|\/\*.*?(?:\*[/]|$))/,
    /(?<string>[rR]'[^']*'?|[rR]"[^"]*"?|'(?:\\.|[^'\\])*'?|"(?:\\.|[^"\\])*"?)/,
    /`[^`]*`?/,
    /(?<parameter>(?<![\p{L}\d_:)\]]):[\p{L}_][\p{L}\d_]*)/u,
    /(?<number>\d+(?:\.\d*)?(?:[eE][+-]?\d+)?(?:[bB][dD]|[lLsSyYdDfF])?(?![\p{L}\d_]))/u,
    /(?<word>[\p{L}\d_]+)/u,
  ]
    .map((part) => part.source)
    .join("|"),
  "gsu",
);

/** Returns the texts and elements that show a statement in color. */
export function highlighted(sql) {
  if (sql.length > LONGEST) return sql;
  const parts = [];
  let position = 0;
  for (const token of sql.matchAll(TOKEN)) {
    const kind = kindOf(token, sql);
    if (!kind) continue;
    parts.push(sql.slice(position, token.index), h(`span.sql-${kind}`, token[0]));
    position = token.index + token[0].length;
  }
  return [...parts, sql.slice(position)].filter(Boolean);
}

function kindOf({ groups, index }, sql) {
  if (!groups.word) return Object.keys(groups).find((name) => groups[name]);
  const [word, isCalled] = [groups.word.toLowerCase(), sql[index + groups.word.length] === "("];
  if (KEYWORDS.has(word) && sql[index - 1] !== "." && !(isCalled && ALSO_FUNCTIONS.has(word))) return "keyword";
  return isCalled && "function";
}

/**
 * Draws the text of a textarea in color behind it. The textarea remains the control, so selection, undo and screen readers work
 * as usual. Call `refresh` after setting its value.
 */
export function sqlEditor(textarea) {
  const colors = h("pre", { "aria-hidden": "true" });
  const scroll = () => (colors.scrollTop = textarea.scrollTop);
  const refresh = () => {
    fill(colors, highlighted(textarea.value), "\n"); // unlike a textarea, a pre gives an empty last line no height
    scroll();
  };
  textarea.addEventListener("input", refresh);
  textarea.addEventListener("scroll", scroll);
  return { element: h("div.editor", colors, textarea), refresh };
}
