"""Options and arguments that several commands take."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

import typer

from jobserver.cli import completion

ConfigOption = Annotated[Path, typer.Option(help="Path to the server configuration file.", dir_okay=False)]
JsonOption = Annotated[bool, typer.Option("--json", help="Print the output as JSON.")]
ServersOption = Annotated[int, typer.Option(min=1, max=9, help="Number of servers to start.")]
PortOption = Annotated[
    int,
    typer.Option(
        min=1, max=65000, help="Port of the first server. The other servers use the following ports."
    ),
]
StandbyOption = Annotated[
    Literal["cold", "warm", "hot"] | None,
    typer.Option(help="Standby mode for failovers. Overrides the configuration."),
]
TlsOption = Annotated[
    bool, typer.Option("--tls", help="Enable TLS with certificates that are generated for this cluster.")
]
GraceOption = Annotated[
    str,
    typer.Option(
        help="Time to wait for running jobs, such as 30s. Unfinished jobs are retried after the move."
    ),
]
DEFAULT_URLS = ["http://127.0.0.1:8090"]
UrlsOption = Annotated[
    list[str],
    typer.Option(
        envvar="JOBSERVER_URL",
        help="URL of a server. Repeat the option to add servers that are tried if one does not respond.",
    ),
]
ContextArgument = Annotated[
    str, typer.Argument(help="Name of the context.", autocompletion=completion.contexts)
]
ServerArgument = Annotated[str, typer.Argument(help="ID of the server.", autocompletion=completion.servers)]
ContextOption = Annotated[
    str | None,
    typer.Option(
        help="Name of a running context. By default, a new context is created for this job.",
        autocompletion=completion.contexts,
    ),
]
SyncOption = Annotated[bool, typer.Option("--sync", help="Wait for the result and show a progress bar.")]
TimeoutOption = Annotated[
    float | None,
    typer.Option(min=0.1, help="Maximum time to wait, in seconds. By default, there is no timeout."),
]
