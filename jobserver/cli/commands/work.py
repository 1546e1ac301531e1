"""Commands for jobs, queries, uploads and contexts."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperCommand

from jobserver.cli import completion
from jobserver.cli.commands.options import (
    DEFAULT_URLS,
    ContextArgument,
    ContextOption,
    JsonOption,
    SyncOption,
    TimeoutOption,
    UrlsOption,
)
from jobserver.cli.told import Told

app = typer.Typer()


@app.command()
def submit(
    code: Annotated[
        str,
        typer.Argument(
            help="A file of code, which is uploaded first, or the name of an upload, or an address.",
            autocompletion=completion.binaries,
        ),
    ],
    arguments: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[-- ARGUMENTS...]",
            help="Arguments of a script or a main method, such as -- --day 2026-01-01.",
        ),
    ] = None,
    main: Annotated[
        str | None,
        typer.Option(
            help="package.module.Class or package.module:function, or package.module:__main__ for a script; default: "
            "a .py file is a script, and a jar runs the Main-Class of its manifest."
        ),
    ] = None,
    context: ContextOption = None,
    conf: Annotated[
        list[str] | None,
        typer.Option(
            help="key=value of the configuration, or spark.…=value for a context of its own; repeatable."
        ),
    ] = None,
    config: Annotated[
        Path | None, typer.Option(help="Configuration, HOCON or JSON.", exists=True, dir_okay=False)
    ] = None,
    key: Annotated[
        str | None, typer.Option(help="Your name for this submission: the same key is the same job.")
    ] = None,
    sync: SyncOption = False,
    timeout: TimeoutOption = None,
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Run a job or a script. Exit code 3: it failed; 4: it was killed; 5: the time is over, and the job goes on."""
    from jobserver.cli import jobs, scripts
    from jobserver.cli.credentials import client
    from jobserver.client import Work

    try:
        main = scripts.main_class(code, main, arguments or [])
    except scripts.Unclear as error:
        typer.echo(error, err=True)
        sys.exit(2)
    work = Work(
        main, context=context, config=jobs.configuration(config, conf or [], context, arguments or [])
    )
    sys.exit(jobs.submit(client(url), code, work, key=key, sync=sync, seconds=timeout, as_json=as_json))


@app.command()
def classpath(
    api: Annotated[bool, typer.Option("--api", help="Leave out the jars of Spark.")] = False,
) -> None:
    """Print the class path for compiling Scala and Java jobs: the spark.jobserver API, its libraries and Spark's jars.

    Outside the release archive, the first call downloads two libraries and compiles the API.
    """
    from jobserver.jars.locations import spark_jars
    from jobserver.jars.scala_api import api_jars
    from jobserver.local.java import find_java

    jars = [*api_jars(find_java().command), *([] if api else sorted(spark_jars().glob("*.jar")))]
    typer.echo(os.pathsep.join(map(str, jars)))


class _TakesSql(TyperCommand):
    """A command whose argument may begin with a comment of SQL, which looks like an option."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Takes unknown options as arguments where a word begins with two dashes and has blanks or line ends."""
        ctx.ignore_unknown_options = any(word.startswith("--") and len(word.split()) > 1 for word in args)
        return super().parse_args(ctx, args)


@app.command(cls=_TakesSql)
def sql(
    statement: Annotated[str, typer.Argument(help="One SQL statement, over tables and named objects.")],
    context: ContextOption = None,
    arg: Annotated[
        list[str] | None, typer.Option(help="name=value for a parameter :name of the statement; repeatable.")
    ] = None,
    limit: Annotated[
        int | None, typer.Option(min=0, help="Largest number of rows; default: 10,000, in a file all.")
    ] = None,
    out: Annotated[
        Path | None, typer.Option(help="File for the rows: .parquet, .arrow or .json.", dir_okay=False)
    ] = None,
    reuse: Annotated[bool, typer.Option(help="Take the known answer if the named data is unchanged.")] = True,
    timeout: TimeoutOption = None,
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Run a query and print its rows, or write them to a file."""
    from jobserver.cli import jobs
    from jobserver.cli.credentials import client
    from jobserver.client import Work

    config = {"args": jobs.arguments(arg)} if arg else {}
    work = Work(
        sql=statement,
        context=context,
        config=config,
        parameters={"limit": limit, "reuse": None if reuse else "false"},
    )
    if out is not None:
        sys.exit(jobs.save(client(url), work, out, seconds=timeout, as_json=as_json))
    sys.exit(jobs.run(client(url), work, sync=True, seconds=timeout, as_json=as_json))


@app.command("jobs")
def list_jobs(
    limit: Annotated[int, typer.Option(min=1, help="Largest number of jobs.")] = 20,
    state: Annotated[str | None, typer.Option("--status", help="Only jobs in this state.")] = None,
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """List jobs, newest first."""
    from jobserver.cli import jobs
    from jobserver.cli.credentials import client

    jobs.show_jobs(client(url), limit, state, as_json=as_json)


@app.command()
def contexts(as_json: JsonOption = False, url: UrlsOption = DEFAULT_URLS) -> None:
    """List the contexts that run."""
    from jobserver.cli import jobs
    from jobserver.cli.credentials import client

    jobs.show_contexts(client(url), as_json=as_json)


@app.command()
def binaries(as_json: JsonOption = False, url: UrlsOption = DEFAULT_URLS) -> None:
    """List uploads."""
    from jobserver.cli import jobs
    from jobserver.cli.credentials import client

    jobs.show_binaries(client(url), as_json=as_json)


@app.command()
def upload(
    file: Annotated[
        Path, typer.Argument(help="A .jar, .egg, .whl, .zip or .py.", exists=True, dir_okay=False)
    ],
    name: Annotated[
        str | None,
        typer.Option(
            help="Name of the upload; default: that of the file without its ending, or of a wheel's distribution."
        ),
    ] = None,
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Upload code. Jobs that are submitted from now on use it."""
    from jobserver.cli.credentials import client

    stored = client(url).upload(file, name)
    Told(f"{file} is uploaded as {stored}.", {"binary": stored}).show(as_json=as_json)


@app.command()
def create(
    context: Annotated[str, typer.Argument(help="Name of the context; a letter first.")],
    conf: Annotated[list[str] | None, typer.Option(help="key=value of its settings; repeatable.")] = None,
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Start a context; returns when it runs."""
    from jobserver.cli import jobs
    from jobserver.cli.credentials import client

    client(url, jobs.START_PATIENCE).create_context(context, jobs.pairs(conf or []))
    Told(f"Context {context} runs.", {"context": context, "state": "RUNNING"}).show(as_json=as_json)


@app.command()
def delete(
    context: ContextArgument,
    keep_data: Annotated[
        bool, typer.Option("--keep-data", help="Let its named objects stay, for a new context.")
    ] = False,
    yes: Annotated[
        bool, typer.Option("--yes", help="Do not ask; without a terminal nobody is asked.")
    ] = False,
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Stop a context and its jobs. Its named objects are removed, unless you say --keep-data."""
    from jobserver.cli import deletion, jobs
    from jobserver.cli.credentials import client

    asked = client(url, jobs.START_PATIENCE)
    if not (yes or keep_data) and sys.stdin.isatty():
        keep_data = deletion.asks_to_keep(context)
    deletion.delete(asked, context, keep_data=keep_data).show(as_json=as_json)


@app.command()
def kill(
    job: Annotated[str, typer.Argument(help="Id of the job.")],
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Kill a job."""
    from jobserver.cli.credentials import client

    client(url).kill(job)
    Told(f"Job {job} is killed.", {"jobId": job, "status": "KILLED"}).show(as_json=as_json)


@app.command()
def logs(
    job: Annotated[str, typer.Argument(help="Id of the job.")],
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Go on until the job has ended.")] = False,
    as_json: Annotated[
        bool, typer.Option("--json", help="Pieces of output as JSON, one on each line.")
    ] = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Print the output of a job."""
    from jobserver.cli import logs as output
    from jobserver.cli.credentials import client

    output.follow(client(url), job, follow=follow, as_json=as_json)
