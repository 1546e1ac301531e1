"""Commands that run servers on this machine."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import typer

from jobserver.cli.commands.options import (
    ConfigOption,
    PortOption,
    ServersOption,
    StandbyOption,
    TlsOption,
)

app = typer.Typer()


@app.command()
def serve(
    config: ConfigOption,
    parent_pipe: Annotated[
        int | None, typer.Option(hidden=True, help="Descriptor of a pipe; its end counts as SIGTERM.")
    ] = None,
) -> None:
    """Run one server."""
    from jobserver.cli import serve

    serve.serve(config, parent_pipe)


@app.command()
def task(
    config: Annotated[Path, typer.Option(envvar="JOBSERVER_CONFIG", help="Settings file.", dir_okay=False)],
) -> None:
    """Keep one server running, as a task of a scheduler. SIGTERM ends both.

    It completes the environment for the settings: SERVER_ID is $HOST, ADVERTISE is http://$HOST:$PORT0, and DATA_DIR is
    $MESOS_SANDBOX/data.
    """
    from jobserver.cli.serve import log_to_stderr
    from jobserver.daemon import task

    log_to_stderr("info")
    sys.exit(task.run(config))


@app.command()
def up(
    servers: ServersOption = 3,
    port: PortOption = 8090,
    directory: Annotated[
        Path, typer.Option("--dir", help="Folder of the cluster's data; give it again to go on with them.")
    ] = Path("cluster"),
    standby: StandbyOption = None,
    config: Annotated[
        Path | None, typer.Option(help="Settings for all servers; `up` sets ports, paths and ZooKeeper.")
    ] = None,
    drills: Annotated[
        bool, typer.Option("--drills", help="Allow drills, and start again what they end.")
    ] = False,
    mysql: Annotated[
        bool,
        typer.Option("--mysql", help="Start a MariaDB for jobs and contexts; without it they are in SQLite."),
    ] = False,
    hdfs: Annotated[bool, typer.Option("--hdfs", help="Start an HDFS for the checkpoints.")] = False,
    tls: TlsOption = False,
    connect_port: Annotated[
        int | None,
        typer.Option(min=1, max=65500, help="Port of the first server for Spark Connect; the others follow."),
    ] = None,
) -> None:
    """Run a cluster on this machine until Ctrl-C: ZooKeeper and some servers."""
    from jobserver.cli import up

    parts = {"drills": drills, "mysql": mysql, "hdfs": hdfs, "tls": tls}
    sys.exit(up.run(directory, servers, port, standby, config, connect_port=connect_port, **parts))


@app.command()
def demo(
    servers: Annotated[int, typer.Option(min=3, max=9, help="How many servers.")] = 3,
    port: PortOption = 8090,
    directory: Annotated[
        Path | None, typer.Option("--dir", help="Folder of the cluster's data; default: a temporary one.")
    ] = None,
    standby: StandbyOption = None,
    keep: Annotated[bool, typer.Option("--keep", help="Leave the cluster up until Ctrl-C.")] = False,
    tls: TlsOption = False,
) -> None:
    """Watch a cluster lose servers and drivers, but no data. The shortest drill."""
    from jobserver.cli import demo

    sys.exit(demo.run(directory, servers, port, standby, keep=keep, tls=tls))
