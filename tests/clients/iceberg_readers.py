"""The readers of docs/guides/clients/iceberg.md behind one interface. Each is set up by the page's own text."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Any, ClassVar

from benchmarks.failover_delta import MAVEN_CENTRAL
from scripts.matrix import java_home
from tests.clients.environments import program
from tests.clients.interpreter import Interpreter
from tests.clients.manual import recipe
from tests.fakes import plain_values

PLAIN_VALUES = Path(plain_values.__file__).read_text()
OFFLINE = {"AWS_EC2_METADATA_DISABLED": "true", "TZ": "UTC"}


class Reader:
    """`code` has the reader's Python for each action. The table's `schema` and `name` and other arguments are variables."""

    environment = "iceberg"
    code: ClassVar[dict[str, str]]

    def __init__(self, folder: Path, url: str, token: str, ca: Path) -> None:
        self._folder, self._url, self._token = folder, url, token
        shutil.copy(ca, folder / "ca.pem")
        self.python = Interpreter(program(self.environment), folder, OFFLINE | self._prepare())

    def connect(self) -> None:
        """Runs the manual's example, which needs the table `orders`."""
        raise NotImplementedError

    def run(self, action: str, table: str, **arguments: Any) -> Any:
        """Raises ClientError."""
        schema, _, name = table.rpartition(".")
        return self.python.run(self.code[action], schema=schema or "default", name=name, **arguments)

    def rows(self, table: str, where: str = "true") -> list[str]:
        """As `plain_values.rows_of` returns them."""
        return self.run("rows", table, where=where)

    def _prepare(self) -> dict[str, str]:
        """Does what must precede the start of Python, and returns its environment variables."""
        return {}

    def _recipe(self, word: str) -> str:
        text = recipe("iceberg.md", word).replace("https://h1:8090", self._url)
        return text.replace('"TOKEN"', f'"{self._token}"').replace("'TOKEN'", f"'{self._token}'")


class PyIceberg(Reader):
    code: ClassVar = {
        "rows": "rows_of(load(schema, name).scan(where).to_arrow().to_pylist(maps_as_pydicts='strict'))",
        "tables": "[each[-1] for each in catalog.list_tables(schema)]",
        "insert": "load(schema, name).transaction().set_properties(a='b').commit_transaction()",
        "drop": "catalog.drop_table((schema, name))",
        "at_version": "load(schema, name).scan(snapshot_id=version).to_arrow().num_rows",
        "at_time": "load(schema, name).snapshot_as_of_timestamp(int(time * 1000)).snapshot_id",
    }

    def connect(self) -> None:
        self.python.run(PLAIN_VALUES + self._recipe("RestCatalog"))
        self.python.run("load = lambda *name: catalog.load_table(name)")

    def _prepare(self) -> dict[str, str]:
        return dict(each.split("=") for each in self._recipe("export").split()[1:])


class Polars(PyIceberg):
    code: ClassVar = PyIceberg.code | {
        "rows": "rows_of(polars.scan_iceberg(load(schema, name)).filter(polars.sql_expr(where)).collect().to_dicts())",
        "insert": "polars.scan_iceberg(load(schema, name)).collect().write_iceberg(load(schema, name), 'append')",
        "at_version": "polars.scan_iceberg(load(schema, name), snapshot_id=version).collect().height",
    }

    def connect(self) -> None:
        super().connect()
        self.python.run(self._recipe("import polars"))


class DuckDb(Reader):
    _TABLE = 'shop."{schema}"."{name}"'
    code: ClassVar = {
        "rows": f"rows_of(sql(f'from {_TABLE} where {{where}}').to_arrow_table().to_pylist(maps_as_pydicts='strict'))",
        "tables": "[each for each, in sql(f'show tables from shop.\"{schema}\"').fetchall()]",
        "insert": f"sql(f'insert into {_TABLE} from {_TABLE}')",
        "drop": f"sql(f'drop table {_TABLE}')",
        "at_version": f"len(sql(f'from {_TABLE} at (version => {{version}})').fetchall())",
        "at_time": f"len(sql(f'from {_TABLE} at (timestamp => make_timestamp({{int(time * 1e6)}}))').fetchall())",
    }

    def connect(self) -> None:
        self.python.run(PLAIN_VALUES + Path(__file__).with_name("offline_duckdb.py").read_text())
        self.python.run("connection = connect(); sql = connection.execute")
        self.python.run("sql(text).fetchall()", text=self._recipe("ATTACH"))


class Spark(Reader):
    environment = "iceberg-spark"
    _TABLE = "shop.`{schema}`.`{name}`"
    code: ClassVar = {
        "rows": f"rows_of(row.asDict(True) for row in splitting.table(f'{_TABLE}').where(where).collect())",
        "tables": "[row.tableName for row in spark.sql(f'show tables in shop.`{schema}`').collect()]",
        "insert": f"spark.sql(f'insert into {_TABLE} select * from {_TABLE}')",
        "drop": f"spark.sql(f'drop table {_TABLE}')",
        "at_version": f"len(spark.sql(f'select * from {_TABLE} version as of {{version}}').collect())",
        "at_time": f"len(spark.sql(f'select * from {_TABLE} timestamp as of timestamp_micros({{int(time * 1e6)}})').collect())",
    }

    def connect(self) -> None:
        self.python.run(PLAIN_VALUES + self._recipe("SparkSession"))
        self.python.run("splitting = spark.read.option('split-size', 2**15)")  # several tasks for one file

    def _prepare(self) -> dict[str, str]:
        programs = java_home(17) / "bin"  # Spark 4.1 does not run on Java 25
        java = {"JAVA_HOME": str(programs.parent), "PATH": f"{programs}:{os.environ['PATH']}"}
        subprocess.run(["sh", "-ec", self._recipe("keytool")], cwd=self._folder, env=java, check=True)
        defaults = MAVEN_CENTRAL | {"spark.ui.enabled": "false", "spark.master": "local[2]"}
        (self._folder / "spark-defaults.conf").write_text("".join(f"{k} {v}\n" for k, v in defaults.items()))
        local = {"SPARK_CONF_DIR": str(self._folder), "SPARK_LOCAL_IP": "127.0.0.1"}
        return java | local | {"JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1"}


READERS: dict[str, type[Reader]] = {
    "pyiceberg": PyIceberg,
    "polars": Polars,
    "duckdb": DuckDb,
    "spark": Spark,
}
