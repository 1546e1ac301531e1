"""Templates of the date, time and string functions, in the syntax of `expressions.py`. Pure.

The generator mixes them with all other operations. `test_functions.py` runs each with each of its choices.
"""

from __future__ import annotations

import re

_CHOICES = {
    "zone": "'America/Chicago'; 'Europe/Berlin'; 'Australia/Lord_Howe'; 'America/Sao_Paulo'; 'PST'; '+05:30'",
    "span": """interval 1 day; interval '-1' day; interval 90 minutes; interval '1 01:30:00.5' day to second
        interval 1 month; interval '-1-1' year to month; make_interval(0, 1, 0, -1, 2)""",
    "step": "year; quarter; month; week; day; hour; minute; second",
    "grain": "'year'; 'quarter'; 'month'; 'week'; 'day'; 'hour'; 'minute'; 'second'",
    "weekday": "'Mon'; 'thursday'; 'SU'",
    "names": """'EEEE, MMMM d, y'; 'E EEE MMM yy'; 'yyyy-QQQ Q q QQ'; 'h:m:s a, hh H'; 'D DDD M/d'; 'ss.SSS SSSSSS'
        "yyyy-MM-dd'T'HH:mm\"""",
    "iso": """'yyyy'; 'yyyy-MM'; 'yyyy-01-01'; 'yyyy-MM-01 00:00:00'; 'yyyy-MM-dd'; 'yyyy-MM-dd HH:00'
        'yyyy-MM-dd HH:mm:00'; 'yyyy-MM-dd HH:mm:ss'""",
    "temporal": "date; timestamp; timestamp_ntz",
    "separator": "' '; 'a'; 'aa'; '😀'; '.'",
    "nth": "1; 2; -1; -2",
    "width": "0; 2; 7",
    "regex": r"""'(a)'; '^(a|ab)(c)?'; '(.)$'; '(\\s+)'; '([^\\sa-c]{1,2})'; '(\\S\\W)'; '(\\d+|\\w)\\.?'; '(?i)(AB?)'
        '^(?:a.)?([b-é_-]+?)'; '(.+)b'; '([%\\\\])'""",
}
_TEMPLATES = {
    "int": """timestampdiff({step}, {ts}, {ts}); timestampdiff({step}, {date}, {ts}); cast({date} - {date} as int)
        extract(day from {ts} - {ts}); cast({ts} - {ts} as bigint); extract(yearofweek from {date}); unix_timestamp({date})
        unix_timestamp(date_format({ts}, 'yyyy-MM-dd HH:mm'), 'yyyy-MM-dd HH:mm'); hour({ts}); hour({date})
        unix_timestamp(cast({date} - interval 60 years as timestamp)); instr({str}, {str}); locate({separator}, {str})""",
    "dbl": "months_between({ts}, {ts}); months_between({date}, {date}); months_between({ts}, {date}, false)",
    "str": """date_format({ts}, {names}); date_format({date}, {names}); cast({ts} as string); cast({bool} as string)
        lower({str}); upper({str}); initcap({str}); replace({str}, {str}, {str}); replace({str}, {separator})
        split_part({str}, {separator}, {nth}); substring_index({str}, 'a', 1); substring_index({str}, ' ', -1)
        left({str}, {int} % 4); right({str}, {width}); substring({str}, instr({str}, 'a'), {int} % 4)
        lpad({str}, {width}, 'é-'); rpad({str}, {width}); lpad({int}, 3, '0'); concat_ws({separator}, {str}, {str})
        reverse({str}); repeat({str}, {int} % 3); translate({str}, 'aéa😀b', '😀xy'); trim(both {separator} from {str})
        trim(leading {str} from {str}); trim(trailing 'cé' from {str}); regexp_extract({str}, {regex}, 1)
        regexp_extract({str}, {regex}, 0); regexp_replace({str}, {regex}, '<$1é$0>')""",
    "date": """add_months({date}, {int} % 30); {date} + interval 1 month; {date} - interval 2 years; {date} + interval 3 days
        {date} + interval 1 month * ({int} % 5); next_day({date}, {weekday}); make_date(year({date}), month({date}), 1)
        cast({ts} as date); cast(cast({ts} as timestamp) as date); to_date(date_format({ts}, 'yyyy-MM'), 'yyyy-MM')""",
    "ts": """{ts} + {span}; {ts} - {span}; {ts} - interval 7 hours * ({int} % 9); {date} + interval 36 hours
        timestampadd({step}, {int} % 3, {ts}); date_trunc({grain}, {ts})
        date_trunc('week', {ts} + interval 1 day) - interval 1 day
        cast({ts} as timestamp); cast({ts} as timestamp_ntz); cast({date} as timestamp); from_utc_timestamp({ts}, {zone})
        to_utc_timestamp({ts}, {zone}); convert_timezone({zone}, 'America/Los_Angeles', {ts}); convert_timezone('UTC', {ts})
        cast(cast(date_format({ts}, {iso}) as {temporal}) as timestamp); cast(concat({date}, ' 00:00:00') as timestamp)
        to_timestamp(date_format({ts}, 'yyyy-MM-dd HH:00:00'), 'yyyy-MM-dd HH:mm:ss')
        cast(concat(year({date}), '-', month({date}), '-01') as timestamp)""",
    "bool": "{str} rlike {regex}; {str} ilike '%É%'; lower({str}) like '%ß%'",
}
CHOICES, TEMPLATES = (
    {name: re.split(r"\s*[;\n]\s*", text) for name, text in texts.items()} for texts in (_CHOICES, _TEMPLATES)
)
