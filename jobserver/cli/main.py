"""The commands and their options.

Only typer is imported until a command runs, so that the command starts quickly. An error ends it with a sentence on stderr
and exit code 1.
"""

from __future__ import annotations

import os
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Any, Literal

import typer
from typer.core import TyperCommand

from jobserver import __version__
from jobserver.cli import completion
from jobserver.cli.operators import ConfigOption, JsonOption, checkpoint_app, config_app, db_app
from jobserver.cli.told import Told
from jobserver.model.errors import JobServerError

app = typer.Typer(
    help="Shared, long-lived Spark contexts that survive the death of their server and driver.",
    no_args_is_help=True,
    add_completion=True,
    context_settings={"help_option_names": ["-h", "--help"]},
    pretty_exceptions_enable=False,
)
token_app = typer.Typer(
    help="Tokens, with which programs log in. These commands need --user.", no_args_is_help=True
)
app.add_typer(token_app, name="token")
app.add_typer(config_app, name="config")
app.add_typer(db_app, name="db")
app.add_typer(checkpoint_app, name="checkpoint")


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


def _version(asked: bool) -> None:
    if asked:
        typer.echo(f"jobserver {__version__}")
        raise typer.Exit


@app.callback()
def options(
    version: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Print the version.")
    ] = False,
    user: Annotated[
        str | None,
        typer.Option(
            envvar="JOBSERVER_USER",
            help="Your name, if the servers want a login; the password is asked for, unless JOBSERVER_PASSWORD has it.",
        ),
    ] = None,
    ca: Annotated[
        Path | None,
        typer.Option(
            envvar="JOBSERVER_CA",
            help="File with the authority of the servers' certificates; default: those that the system trusts.",
        ),
    ] = None,
) -> None:
    """Shared, long-lived Spark contexts that survive the death of their server and driver."""
    if user is not None:
        os.environ["JOBSERVER_USER"] = user
    if ca is not None:
        os.environ["JOBSERVER_CA"] = str(ca)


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
    """Keep one server running, as a task of a scheduler. SIGTERM ends both."""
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
) -> None:
    """Run a cluster on this machine until Ctrl-C: ZooKeeper and some servers."""
    from jobserver.cli import up

    sys.exit(
        up.run(directory, servers, port, standby, config, drills=drills, mysql=mysql, hdfs=hdfs, tls=tls)
    )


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
        typer.Argument(metavar="[-- ARGUMENTS...]", help="What a script gets, like -- --day 2026-01-01."),
    ] = None,
    main: Annotated[
        str | None,
        typer.Option(
            help="package.module.Class or package.module:function, or package.module:__main__ for a script; default: "
            "a .py file is a script."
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


@token_app.command("create")
def token_create(
    name: Annotated[str, typer.Argument(help="What it is for, like nightly-report.")],
    permission: Annotated[
        list[str], typer.Option(help="One of your permissions, like jobs or jobs:read; repeatable.")
    ],
    expires: Annotated[str, typer.Option(help="For how long it is valid, like 12h.")] = "90d",
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Make a token that acts as you, and print it."""
    from jobserver.cli import tokens
    from jobserver.cli.credentials import client

    tokens.show_new(client(url).create_token(name, permission, expires=expires), as_json=as_json)


@token_app.command("list")
def token_list(as_json: JsonOption = False, url: UrlsOption = DEFAULT_URLS) -> None:
    """List your tokens; with the permission * everybody's."""
    from jobserver.cli import tokens
    from jobserver.cli.credentials import client

    tokens.show_all(client(url).read("/tokens"), as_json=as_json)


@token_app.command("withdraw")
def token_withdraw(
    token: Annotated[str, typer.Argument(help="Id of the token.", metavar="ID")],
    as_json: JsonOption = False,
    url: UrlsOption = DEFAULT_URLS,
) -> None:
    """Withdraw a token, on all servers."""
    from jobserver.cli.credentials import client

    client(url).withdraw_token(token)
    Told(f"Token {token} is withdrawn.", {"id": token}).show(as_json=as_json)


def main() -> None:
    """The entry point of the command."""
    try:
        app(prog_name="jobserver")
    except (JobServerError, OSError) as error:
        from jobserver.cli.shown import harmless

        words = error.message if isinstance(error, JobServerError) else _of_a_file(error)
        typer.echo(harmless(words), err=True)
        sys.exit(1)
    except ModuleNotFoundError:
        if find_spec("jobserver.daemon") is not None:
            raise
        sys.exit(
            "This command needs the whole package, and only its client is installed. "
            "Uninstall ha-spark-job-server-client, then install ha-spark-job-server."
        )


def _of_a_file(error: OSError) -> str:
    """What was wrong with a file that the command line names."""
    if error.filename is None:
        raise error
    return f"{error.filename}: {error.strerror}"


if __name__ == "__main__":
    main()
