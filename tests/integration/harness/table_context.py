"""One context without a server, for tests of tables."""

import os
import signal
from contextlib import contextmanager

from checkpoint import layout
from tests.integration.harness.driver_client import CONTEXT, LIMIT, DriverProcess, Running, eventually

JOB = """
import json, os, time

def rows(spark, text):
    return sorted(json.loads(json.dumps(spark.sql(text).collect(), default=str)), key=str)

def run(spark, env, config):
    return [rows(spark, text) for text in config["statements"]]

def clear(spark, env, config):
    def names(kind, column):
        return [row[column] for row in spark.sql(f"show {kind}").collect()]

    def attempt(action, pending):  # an object cannot be dropped before the views that read it
        while pending:
            errors = {}
            for each in pending:
                try:
                    action(each)
                except Exception as error:
                    errors[each] = str(error)
            assert len(errors) < len(pending), errors
            pending = list(errors)

    attempt(env.named_objects.destroy, env.named_objects.names())  # a named DataFrame would hide a table of its name
    schemas = [f"drop schema `{name}` cascade" for name in names("schemas", 0) if name != "default"]
    pending = schemas + [f"drop view if exists `{name}`" for name in names("views", 1)]
    pending += [f"drop table if exists `{name}` purge" for name in names("tables", 1)]
    attempt(spark.sql, pending)

def wait(path):
    open(path + ".reached", "w").close()
    while not os.path.exists(path):
        time.sleep(0.02)
    return 0

def gated(spark, env, config):
    spark.udf.register("gate", wait, "int")
    return run(spark, env, config)
"""


class Context:
    """The drivers of one context, one after the other."""

    def __init__(self, folder, **config):
        self.config, self.settings = config, CONTEXT["settings"]
        self.folder, self.checkpoint = folder, folder / "checkpoints/test/ctx-1"
        self.warehouse = self.checkpoint / layout.TABLES
        self.start_driver(1)

    def start_driver(self, epoch):
        self.process = DriverProcess(
            self.folder / str(epoch), checkpoint_root=str(self.folder / "checkpoints"), **self.config
        )
        self.driver = Running(self.process, self.folder, epoch, CONTEXT | {"settings": self.settings})

    @contextmanager
    def without_driver(self):
        """Kills the driver, and starts the next one at the end."""
        os.killpg(self.process.process.pid, signal.SIGKILL)
        self.process.stop()
        try:
            yield
        finally:
            self.start_driver(self.driver.epoch + 1)

    def fail_over(self):
        with self.without_driver():
            pass

    def clear(self):
        """Drops all named objects, schemas, tables and views."""
        self.driver.value(JOB, "job:clear")

    def files_of(self, table):
        return sorted(self.checkpoint.glob(f"objects/{table}/*/part-*.parquet"))

    @contextmanager
    def only_files(self, table, *tasks):
        """Hides the files of a table that other tasks have written, so that reading one is an error."""
        others = [file for file in self.files_of(table) if int(file.name.split("-")[1]) not in tasks]
        for file in others:
            file.rename(file.with_name(f".{file.name}"))
        try:
            yield
        finally:
            for file in others:
                file.with_name(f".{file.name}").rename(file)

    def results(self, *statements):
        """The sorted rows of each statement."""
        return self.driver.value(JOB, statements=statements)

    def sql(self, *statements):
        return self.results(*statements)[-1]

    def error(self, *statements):
        event = self.driver.run(JOB, "job:run", statements=statements)
        assert event["kind"] != "finished", event
        return event["error"]["message"]

    def python(self, body, **config):
        """Runs the indented body of a job's function."""
        return self.driver.value(f"def run(spark, env, config):{body}", **config)

    def start_gated(self, gate, *statements):
        """Returns the job once it has reached the expression GATE, which is 0 as soon as the file `gate` exists."""
        texts = [text.replace("GATE", f"gate('{gate}')") for text in statements]
        job = self.driver.start(JOB, "job:gated", statements=texts)
        assert eventually(gate.with_suffix(".reached").exists, LIMIT)
        return job
