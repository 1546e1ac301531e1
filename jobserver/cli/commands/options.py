"""Options and arguments that several commands take."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

import typer

from jobserver.cli import completion

ConfigOption = Annotated[Path, typer.Option(help="Settings file.", dir_okay=False)]
JsonOption = Annotated[bool, typer.Option("--json", help="As JSON.")]
ServersOption = Annotated[int, typer.Option(min=1, max=9, help="How many servers.")]
PortOption = Annotated[
    int, typer.Option(min=1, max=65000, help="Port of the first server; the others follow.")
]
StandbyOption = Annotated[
    Literal["cold", "warm", "hot"] | None,
    typer.Option(help="What is kept ready for a failover; overrides the settings."),
]
TlsOption = Annotated[
    bool, typer.Option("--tls", help="Encrypt connections, with certificates made for this cluster.")
]
GraceOption = Annotated[
    str,
    typer.Option(help="Time that running jobs have to end, like 30s; the others run again after the move."),
]
DEFAULT_URLS = ["http://127.0.0.1:8090"]
UrlsOption = Annotated[
    list[str],
    typer.Option(
        envvar="JOBSERVER_URL",
        help="URL of a server; repeatable: if one does not answer, the next is asked.",
    ),
]
ContextArgument = Annotated[
    str, typer.Argument(help="Name of the context.", autocompletion=completion.contexts)
]
ServerArgument = Annotated[str, typer.Argument(help="Id of the server.", autocompletion=completion.servers)]
ContextOption = Annotated[
    str | None,
    typer.Option(
        help="A running context; default: a new one for this job.", autocompletion=completion.contexts
    ),
]
SyncOption = Annotated[bool, typer.Option("--sync", help="Wait for the result, with a progress bar.")]
TimeoutOption = Annotated[
    float | None, typer.Option(min=0.1, help="Seconds to wait; default: as long as it takes.")
]
