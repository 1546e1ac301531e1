// Spark SQL as a language of the Ace editor. Statements are only ever shown as text nodes, so they cannot become markup.

import { h } from "./dom.js";

const LONGEST = 50_000; // longer statements stay plain outside the editor
export const KEYWORDS = new Set(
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
const WORD = String.raw`[\w\u00c0-\uffff]`;
const isKeyword = (word) => KEYWORDS.has(word.toLowerCase());
const enclosed = (token, start, end, ...inner) => ({
  token,
  regex: start,
  push: [...inner, { token, regex: end, next: "pop" }, { defaultToken: token }],
});

class SparkSqlRules extends ace.require("ace/mode/text_highlight_rules").TextHighlightRules {
  constructor() {
    super();
    const escape = { token: "string", regex: /\\./ };
    const comment = { token: "comment", regex: /\/\*/, push: "comment" };
    const called = (word) => (isKeyword(word) && !ALSO_FUNCTIONS.has(word.toLowerCase()) ? "keyword" : "function");
    this.$rules = {
      start: [
        { token: "comment", regex: /--.*/ },
        comment,
        ...["'", '"'].flatMap((quote) => [enclosed("string", `[rR]${quote}`, quote), enclosed("string", quote, quote, escape)]),
        enclosed("identifier", "`", "`"),
        { token: "parameter", regex: String.raw`(?<!${WORD}|[:)\]\x60]):(?!\d)${WORD}+` },
        { token: "numeric", regex: String.raw`\d+(?:\.\d*)?(?:[eE][+-]?\d+)?(?:[bB][dD]|[lLsSyYdDfF])?(?!${WORD})` },
        { token: called, regex: String.raw`${WORD}+(?=\()` },
        { token: "identifier", regex: String.raw`\.${WORD}+` },
        { token: (word) => (isKeyword(word) ? "keyword" : "identifier"), regex: `${WORD}+` },
      ],
      comment: [{ ...comment }, { token: "comment", regex: /\*[/]/, next: "pop" }, { defaultToken: "comment" }],
    };
    this.normalizeRules();
  }
}

export const sparkSql = Object.assign(new (ace.require("ace/mode/text").Mode)(), {
  HighlightRules: SparkSqlRules,
  lineCommentStart: "--",
});

/** Returns the texts and elements that show a statement in color. */
export function highlighted(sql) {
  if (sql.length > LONGEST) return sql;
  let state = "start";
  return sql.split("\n").map((line, row) => {
    const found = sparkSql.getTokenizer().getLineTokens(line, state);
    state = found.state;
    return [row > 0 && "\n", found.tokens.map(({ type, value }) => h(`span.ace_${type}`, value))];
  });
}
