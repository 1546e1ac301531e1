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
        int | None,
        typer.Option(
            hidden=True, help="File descriptor of a pipe. Closing the pipe has the same effect as SIGTERM."
        ),
    ] = None,
) -> None:
    """Run a single server."""
    from jobserver.cli import serve

    serve.serve(config, parent_pipe)


@app.command()
def task(
    config: Annotated[
        Path,
        typer.Option(
            envvar="JOBSERVER_CONFIG", help="Path to the server configuration file.", dir_okay=False
        ),
    ],
) -> None:
    """Run a server as a scheduler task and keep it running.

    SIGTERM stops both the task and the server. The command supplies
    defaults for environment variables that the configuration can use:
    SERVER_ID is `$HOST`, ADVERTISE is `http://$HOST:$PORT0`, and DATA_DIR
    is `$MESOS_SANDBOX/data`.
    """
    from jobserver.cli.server_log import log_to_stderr
    from jobserver.daemon import task

    log_to_stderr("info")
    sys.exit(task.run(config))


@app.command()
def executor() -> None:
    """Run a Spark executor in a Kubernetes pod that a driver has created."""
    from jobserver.cli import executor

    executor.run()


@app.command()
def up(
    servers: ServersOption = 3,
    port: PortOption = 8090,
    directory: Annotated[
        Path,
        typer.Option(
            "--dir", help="Data directory of the cluster. Use the same directory again to keep the data."
        ),
    ] = Path("cluster"),
    standby: StandbyOption = None,
    config: Annotated[
        Path | None,
        typer.Option(
            help="Configuration file for all servers. The command sets ports, paths and ZooKeeper itself."
        ),
    ] = None,
    drills: Annotated[
        bool,
        typer.Option("--drills", help="Enable failover drills, and restart the processes that they stop."),
    ] = False,
    mysql: Annotated[
        bool,
        typer.Option("--mysql", help="Start MariaDB and store jobs and contexts there instead of in SQLite."),
    ] = False,
    postgres: Annotated[
        bool, typer.Option("--postgres", help="Like --mysql, but start PostgreSQL, which must be installed.")
    ] = False,
    hdfs: Annotated[
        bool, typer.Option("--hdfs", help="Start HDFS and use it as the checkpoint store.")
    ] = False,
    tls: TlsOption = False,
    connect_port: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=65500,
            help="Spark Connect port of the first server. The other servers use the following ports.",
        ),
    ] = None,
    thrift_port: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=65500,
            help="Binary JDBC port of the first server. The other servers use the following ports.",
        ),
    ] = None,
    zones: Annotated[
        int,
        typer.Option(
            min=0, help="Number of zones, named z1, z2 and so on, to which the servers are assigned in turn."
        ),
    ] = 0,
) -> None:
    """Run a local cluster of ZooKeeper and several servers until you press Ctrl-C."""
    from jobserver.cli import up

    if mysql and postgres:
        raise typer.BadParameter("a cluster has one database; use either --mysql or --postgres")
    if zones > servers:
        raise typer.BadParameter(
            f"{zones} zones need at least {zones} servers; raise --servers or lower --zones"
        )
    parts = {"drills": drills, "mysql": mysql, "postgres": postgres, "hdfs": hdfs, "tls": tls}
    sys.exit(
        up.run(
            directory,
            servers,
            port,
            standby,
            config,
            connect_port=connect_port,
            thrift_port=thrift_port,
            zones=zones,
            **parts,
        )
    )


@app.command()
def demo(
    servers: Annotated[int, typer.Option(min=3, max=9, help="Number of servers to start.")] = 3,
    port: PortOption = 8090,
    directory: Annotated[
        Path | None,
        typer.Option("--dir", help="Data directory of the cluster. Defaults to a temporary directory."),
    ] = None,
    standby: StandbyOption = None,
    keep: Annotated[
        bool, typer.Option("--keep", help="Keep the cluster running until you press Ctrl-C.")
    ] = False,
    tls: TlsOption = False,
) -> None:
    """Run a short failover drill in which a local cluster loses servers and drivers but no data."""
    from jobserver.cli import demo

    sys.exit(demo.run(directory, servers, port, standby, keep=keep, tls=tls))
