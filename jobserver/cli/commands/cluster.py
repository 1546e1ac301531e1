"""Commands that look at a running cluster, move its contexts, or break it in drills."""

from __future__ import annotations

import sys
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from jobserver.cli import completion
from jobserver.cli.commands.options import (
    DEFAULT_URLS,
    ContextArgument,
    GraceOption,
    JsonOption,
    ServerArgument,
    UrlsOption,
)

app = typer.Typer()


class WorkloadLanguage(StrEnum):
    """The values of `drill --workload`."""

    PYTHON = "python"
    SCALA = "scala"


@app.command()
def drill(
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="[NAME...]", help="Drills, or `all`; without any they are listed."),
    ] = None,
    rounds: Annotated[
        int | None,
        typer.Option(min=1, help="How often each runs; default: once, or until --seconds are over."),
    ] = None,
    seconds: Annotated[
        float | None, typer.Option(min=0, help="After so long no further drill begins.")
    ] = None,
    shuffled: Annotated[
        bool, typer.Option("--random", help="In random order; without names, all drills.")
    ] = False,
    seed: Annotated[int | None, typer.Option(min=0, help="Repeats the order of an earlier run.")] = None,
    json_file: Annotated[Path | None, typer.Option("--json", help="File for the scorecard.")] = None,
    junit: Annotated[Path | None, typer.Option(help="File for the scorecard as JUnit XML.")] = None,
    conf: Annotated[
        list[str] | None, typer.Option(help="key=value of the drill's context, like standby=hot; repeatable.")
    ] = None,
    pause: Annotated[
        float, typer.Option(min=0, help="Seconds before each drill, for standbys to get ready.")
    ] = 0,
    interval: Annotated[
        float, typer.Option(min=0.01, help="Seconds between two requests of a client.")
    ] = 0.25,
    outage: Annotated[
        float | None,
        typer.Option(min=1, max=300, help="Seconds of a freeze or cut; default: enough for a takeover."),
    ] = None,
    patience: Annotated[float, typer.Option(min=1, help="Seconds after which an outcome is unknown.")] = 120,
    workload: Annotated[
        WorkloadLanguage,
        typer.Option(
            help="Python jobs on a named DataFrame, or Scala jobs on named RDDs (needs Spark and Java here)."
        ),
    ] = WorkloadLanguage.PYTHON,
    local: Annotated[
        bool, typer.Option("--local", help="Start three servers without warm drivers for it, and end them.")
    ] = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Break a cluster under load, and see whether its promises hold. Exit code 1: one broke; 5: an outcome is unknown."""
    import secrets

    from jobserver.cli import drill, jobs
    from jobserver.drills.catalog import named
    from jobserver.drills.runner import Programme

    if not (names or shuffled):
        drill.show_drills()
        return
    programme = Programme(
        drills=named([] if names == ["all"] else names or []),
        rounds=rounds or (1 if seconds is None else None),
        seconds=seconds,
        shuffled=shuffled,
        seed=secrets.randbelow(10**6) if seed is None else seed,
        pause=pause,
        interval=interval,
        outage=outage,
        settings=jobs.pairs(conf or []),
        scala_jar=drill.scala_jar() if workload is WorkloadLanguage.SCALA else None,
    )
    order = drill.Order(programme, patience, json_file, junit)
    if local:
        from jobserver.cli import demo

        sys.exit(demo.run(None, 3, None, "cold", order=order))
    sys.exit(drill.run_remote(url, order))


@app.command()
def scorecards(
    ids: Annotated[
        list[str] | None, typer.Argument(metavar="[ID [ID]]", help="One to show, or two to compare.")
    ] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="Largest number of scorecards.")] = 20,
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """List the scorecards of earlier drills, newest first."""
    from jobserver.cli import scorecards
    from jobserver.cli.credentials import client

    scorecards.show_kept(client(url), ids or [], limit, as_json=as_json)


@app.command()
def status(
    url: UrlsOption = DEFAULT_URLS,
    as_json: Annotated[bool, typer.Option("--json", help="The answer as it is.")] = False,
) -> None:
    """Show servers, contexts, owners, drivers and the last failovers."""
    from jobserver.cli import status
    from jobserver.cli.credentials import client

    status.show(client(url, status.PATIENCE), as_json=as_json)


@app.command()
def switchover(
    context: ContextArgument,
    to: Annotated[
        str | None,
        typer.Option(
            help="The server that takes the context over; default: the best one.",
            autocompletion=completion.servers,
        ),
    ] = None,
    grace: GraceOption = "30s",
    keep_driver: Annotated[
        bool, typer.Option("--keep-driver", help="The driver stays where it is; only its owner changes.")
    ] = False,
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Move a context to another server; no request fails and no job is lost."""
    from jobserver.cli import moves
    from jobserver.cli.credentials import client

    moves.switchover(client(url), context, to, grace, keep_driver=keep_driver).show(as_json=as_json)


@app.command()
def drain(
    server: ServerArgument,
    grace: GraceOption = "30s",
    keep_drivers: Annotated[
        bool,
        typer.Option(
            "--keep-drivers",
            help="The drivers stay where they are, and the answer names them; only their owners change.",
        ),
    ] = False,
    wait: Annotated[bool, typer.Option(help="Return only when nothing is left to move.")] = True,
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Move all contexts and drivers away from a server; it takes none until it is undrained or restarted."""
    from jobserver.cli import moves
    from jobserver.cli.credentials import client

    moves.drain(client(url), server, grace, keep_drivers=keep_drivers, wait=wait).show(as_json=as_json)


@app.command()
def undrain(
    server: ServerArgument,
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Let a drained server take contexts again."""
    from jobserver.cli import moves
    from jobserver.cli.credentials import client

    moves.undrain(client(url), server).show(as_json=as_json)
