"""Delta Lake keeps a table's columns with its data, where the listings must find them."""

from benchmarks.failover_delta import DELTA


def test_the_columns_of_a_delta_table_are_listed(lake):
    context = lake.context(**DELTA)
    lake.sql_rows(context, "create table events (id int comment 'The key') using delta")
    tables = "information_schema.tables join information_schema.columns c using (table_name)"
    query = f"select format, column_name, c.comment from {tables}"
    assert lake.sql_rows(context, query) == [["delta", "id", "The key"]]
    [table] = lake.get(f"/contexts/{context}/catalog?details=true")["tables"]
    columns = lake.get(f"/contexts/{context}/columns?schema=default&table=events&catalog=spark_catalog")[
        "columns"
    ]
    assert (
        table["columns"] == columns == [{"name": "id", "type": "int", "nullable": True, "comment": "The key"}]
    )
