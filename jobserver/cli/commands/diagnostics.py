"""Commands for the driver log and the Spark UI of a context."""

from __future__ import annotations

import json
import sys
from enum import StrEnum
from typing import Annotated

import typer

from jobserver.cli.commands.options import DEFAULT_URLS, ContextArgument, JsonOption, UrlsOption

app = typer.Typer()


class Source(StrEnum):
    """The logs of a driver."""

    SPARK = "spark"
    DRIVER = "driver"


@app.command("driver-log")
def driver_log(
    context: ContextArgument,
    lines: Annotated[
        int, typer.Option("--lines", "-n", min=1, help="Number of lines from the end of each driver's log.")
    ] = 1000,
    source: Annotated[
        Source, typer.Option(help="Spark's log, or the log of the driver's Python process.")
    ] = Source.SPARK,
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Print the end of the logs of a context's current and previous drivers."""
    from jobserver.cli.credentials import client
    from jobserver.cli.shown import harmless_output

    if as_json:
        print(json.dumps(client(url).driver_logs(context, lines=lines, source=source.value)))
        return
    text = client(url).driver_log(context, lines=lines, source=source.value)
    print(harmless_output(text) if sys.stdout.isatty() else text, end="")


@app.command("spark-ui")
def spark_ui(context: ContextArgument, url: UrlsOption = DEFAULT_URLS) -> None:
    """Print the URL of a context's Spark UI."""
    from jobserver.cli.credentials import client
    from jobserver.cli.shown import say

    say(client(url).spark_ui_url(context))
