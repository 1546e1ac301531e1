"""Random queries. Every table and subquery has the columns k and v, so that they fit into each other."""

import re
from dataclasses import dataclass

ROWS = "select id % 4 as k, nullif(pmod(hash(id, {salt}), 50), 7) as v from range(12)"
CHANGING = (
    "int(rand() * 50)",
    "ascii(uuid())",
    "unix_micros(current_timestamp) % 50",
    "unix_micros(timestamp'now') % 50",
    "day('today')",
    "length(current_user())",
)
RULES = {
    "rows": (
        "select k, <value> as v from <source> where <condition>",
        "select k, sum(<value>) as v from <source> group by k",
        "select k, count(distinct <value>) as v from <source> group by rollup(k)",
        "select k, a.v + b.v as v from <source> a left join <source> b using (k)",
        "select k, v from <source> union all select k, <value> from <source>",
        "select k, v from <source> except select k, <value> from <source>",
        "select k, rank() over (partition by k order by v) + <value> as v from <source>",
        "select k, v from <source> where v > (select avg(v) from <source>)",
        "select k, explode(array(v, <value>)) as v from <source>",
        "with c as (select k, <value> as v from <source>) select distinct k, v from c",
    ),
    "source": ("<table>", "(<rows>)"),
    "value": (
        "v",
        "(v + :n)",
        "(<value> - k)",
        "coalesce(<value>, 0)",
        "length(concat('x', <value>))",
        "day(date'2024-02-20' + int(<value>))",
        "case when <condition> then <value> else k end",
    ),
    "condition": (
        "k <> :n",
        "v in (1, 2, :n) or k > 0",
        "<value> > 3",
        "not (<condition>)",
        "string(v) like '%1%'",
    ),
}
"""The first form of each rule ends the nesting."""
DEPTH = 4


@dataclass(frozen=True)
class Query:
    """`argument`: the value of :n."""

    text: str
    argument: int

    @property
    def repeatable(self):
        return not any(each in self.text for each in CHANGING)


def random_query(chance, tables):
    """A query whose rows have one order only."""

    def expanded(rule, depth):
        if rule == "table":
            return chance.choice(tables)
        form = chance.choice(RULES[rule]) if depth < DEPTH else RULES[rule][0]
        text = re.sub(r"<(\w+)>", lambda found: expanded(found[1], depth + 1), form)
        if rule == "source" and chance.random() < 0.12:
            return f"(select k, v + {chance.choice(CHANGING)} as v from {text})"
        return text

    return Query(f"select * from ({expanded('rows', 0)}) order by k, v", chance.randrange(4))
