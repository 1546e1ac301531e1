"""The jobs that the tests of the page upload."""

import time
from pathlib import Path

from pyspark.sql.functions import udf


def load(spark, env, config):
    sales = spark.range(24_000, numPartitions=2).selectExpr(
        "id",
        "format_string('2026-%02d', id % 12 + 1) as month",
        "if(id % 5 < 3, 'north', 'south') as region",
        "int(id % 97 + id % 12 * 6 + 18 * sin(id % 12)) as amount",
    )
    env.named_objects.get_or_create("sales", lambda: sales)
    env.named_objects.get_or_create("rates", lambda: {"north": 0.19})


def forecast(spark, env, config):
    """Five of its eight tasks end at once, the others when the file `until` is there."""
    until = Path(config["until"])

    def month(number):
        while number >= 5 and not until.exists():
            time.sleep(0.05)
        return number

    print(f"attempt {env.attempt}: reading sales\nfitting 8 months …", flush=True)
    env.report(0.6, "Fitting the model")
    total = spark.sparkContext.parallelize(range(8), 8).map(month).sum()
    print("all months are fitted")
    return {"total": total}


def share(spark, env, config):
    return 100 / config["parts"]


def margins(spark, env, config):
    """Fails in a task of its second stage, after a shuffle."""

    @udf("double")
    def margin(total):
        return total / config["parts"]

    totals = (
        spark.range(24_000, numPartitions=4).selectExpr("id % 12 as month", "id").groupBy("month").sum("id")
    )
    return totals.select(margin("sum(id)")).collect()


def flood(spark, env, config):
    print("first\n" + "a line of output\n" * 10_000 + "last")
    return "x" * 5_000_000
