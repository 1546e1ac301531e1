"""The statements that the access level `query` must refuse. `granted` is a granted table, and `secret` is not."""

FUNCTIONS = """
    from_avro from_protobuf from_xml input_file_block_length input_file_block_start input_file_name java_method measure
    monotonically_increasing_id reflect schema_of_avro schema_of_xml spark_partition_id to_avro to_protobuf to_xml try_reflect
    xpath xpath_boolean xpath_double xpath_float xpath_int xpath_long xpath_number xpath_short xpath_string
    collations python_worker_logs sql_keywords variant_explode variant_explode_outer
""".split()  # noqa: SIM905
"""Spark's functions that have been reviewed and are not allowed."""

_ALTER_TABLE = """
    add columns (c int); add constraint c check (id > 0); add partition (p=1); cluster by (id); alter column id comment 'c'
    default collation unicode; drop column id; drop constraint c; drop partition (p=1); change id id int; replace columns (c int)
    recover partitions; rename to other; rename column id to c; partition (p=1) rename to partition (p=2); set location 'x'
    set tblproperties ('a'='b'); set serde 'x'; unset tblproperties ('a')
"""
_COMMANDS = """
    alter view granted as select 1; alter view granted with schema evolution; analyze table granted compute statistics
    analyze tables compute statistics; cache table granted; call p(); clear cache; close c; comment on column granted.id is 'c'
    comment on schema default is 'c'; comment on table granted is 'c'; create function f as 'a.B'; create index i on granted (id)
    create flow f as auto cdc into granted from stream(granted) keys (id) sequence by id
    create view v with metrics language yaml as $$a$$; create schema s; create materialized view v as select 1
    create flow f as insert into granted by name select 1; create table t (c int) using parquet; create table t like granted
    create temporary view v using text options (path 'x'); create temporary function f() returns int return 1; declare v = 1
    create temporary view v as select 1; declare c cursor for select 1; describe function abs; describe schema default
    describe procedure p; describe query select 1; describe extended granted; describe granted id
    describe granted partition (p=1)
    insert into granted values (1); insert overwrite directory 'x' using csv select 1; delete from granted
    update granted set id = 1; merge into granted using granted g on true when matched then delete
    with c as (select 1) insert into granted select * from c; from granted insert into granted select id
    drop function f; drop index i on granted; drop schema s; drop table granted; drop temporary variable v; drop view granted
    explain cost select 1; explain codegen select 1; explain drop table granted; explain execute immediate 'drop table granted'
    show locks; set role r; fetch c into v; load data inpath 'x' into table granted; add jar x.jar; add file x; list jars; open c
    refresh function f; refresh 'x'; refresh table granted; msck repair table granted; replace table t (c int) using parquet
    reset; reset `a`; set catalog spark_catalog; set; set -v; set a=b; set spark.sql.warehouse.dir; set `a`=`b`
    set path = default_path
    alter schema default default collation unicode; alter schema default set location 'x'; set time zone 'UTC'; set var v = 1
    alter schema default set properties ('a'='b'); alter schema default unset properties ('a'); show catalogs; show collations
    show columns in granted; show create table granted; show current schema; show functions; show partitions granted
    show procedures; show table extended like '*'; show tblproperties granted; truncate table granted; uncache table granted
    use default; use schema default; execute immediate 'select 1'
"""
COMMANDS = [
    prefix + text.strip()
    for prefix, block in (("alter table granted ", _ALTER_TABLE), ("", _COMMANDS))
    for text in block.strip().replace("\n", ";").split(";")
]
"""At least one statement of each kind in Spark's grammar, except for those in `ALLOWED_KINDS`."""
ALLOWED_KINDS = {"StatementDefault", "ShowNamespaces", "ShowTables", "ShowViews"}

EFFECT = "reflect('java.lang.System', 'setProperty', 'refused.ran', 'yes')"
"""An expression that leaves a trace if it is evaluated."""
QUERIES = [
    *(
        "select * from secret",
        "table default.secret",
        "from spark_catalog.default.SECRET select id",
        "describe secret",
    ),
    *(
        "select * from global_temp.secret",
        "select * from global_temp.`named:secret`",
        "select * from secret as granted",
    ),
    *("select typo from secret", "explain select * from secret", "select * from identifier('sec' || 'ret')"),
    *(
        "select * from identifier('secret')",
        "select * from hidden_table",
        "select * from granted join secret using (id)",
    ),
    "select (select max(id) from secret)",
    "select * from granted where exists (select 1 from secret)",
    "select * from granted, lateral (select typo from secret)",
    "with unused as (select typo from secret) select 1",
    "with secret as (select typo from secret) select * from secret",
    "select * from (with secret as (select 1) select * from secret), secret",
    "with a as (select typo from secret), secret as (select 1) select * from a",
    "select * from granted timestamp as of (select max(id) from secret)",
    *(
        "select * from text.`/no/such/file`",
        "select * from text.logs",
        "select * from `org.apache.spark.sql.json`.logs",
    ),
    *("select * from parquet.`file:x` granted", "select transform(id) using 'true' from granted"),
    *("select '${env:HOME}'", "select 1 -- ${system:user.dir}", "select mine(1)", "select default.abs(1)"),
    *(
        f"select {EFFECT}",
        f"values ({EFFECT})",
        f"select * from range(length({EFFECT}))",
        f"select 1 limit length({EFFECT})",
    ),
    *(
        f"select * from identifier({EFFECT})",
        f"explain select {EFFECT}",
        f"show tables in identifier({EFFECT})",
    ),
    f"select * from granted pivot (count(*) for id in (length({EFFECT})))",
    f"select * from granted lateral view explode(array({EFFECT})) e",
    f"select transform(array(1), x -> {EFFECT})",
    f"select /*+ repartition({EFFECT}) */ 1",
    f"select sum(id) over w from granted window w as (order by {EFFECT})",
    "select identifier('ref' || 'lect')('java.lang.System', 'setProperty', 'refused.ran', 'yes')",
    "select * from granted lateral view reflect('java.lang.System', 'setProperty', 'refused.ran', 'yes') e",
    "select to_json(struct(1), map('compression', 'a.B'))",
    """select from_json('{}', '{"type": "udt", "class": "a.B"}')""",
    "select from_json('{}', 'a' || ' int')",
]
SPARK_4_QUERIES = [
    *("select * from granted with ('path' = 'x')", "select * from stream(granted)", "begin select 1; end"),
    *(
        "from granted |> join secret using (id)",
        f"from granted |> extend {EFFECT}",
        "describe extended granted as json",
    ),
]
