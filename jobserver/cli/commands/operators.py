"""Groups of commands for operators: settings, database, checkpoints and tokens."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import typer

from jobserver.cli.commands.options import (
    DEFAULT_URLS,
    ConfigOption,
    JsonOption,
    UrlsOption,
)
from jobserver.cli.told import Told

config_app = typer.Typer(help="Settings files, users and certificates.", no_args_is_help=True)
db_app = typer.Typer(help="The database: its schema, old records, export and import.", no_args_is_help=True)
checkpoint_app = typer.Typer(
    help="Checkpoints: list, check and remove them. No server is needed.", no_args_is_help=True
)
token_app = typer.Typer(
    help="Tokens, with which programs log in. These commands need --user.", no_args_is_help=True
)
ContextsArgument = Annotated[list[str] | None, typer.Argument(help="Ids of contexts.", metavar="[ID]...")]


@config_app.command("user")
def config_user(
    name: Annotated[str, typer.Argument(help="The user's name.")],
    permission: Annotated[
        list[str] | None, typer.Option(help="A permission, like jobs, contexts:read or *; repeatable.")
    ] = None,
    role: Annotated[
        list[str] | None, typer.Option(help="A role that the users file defines; repeatable.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Print an entry for the users file. The password is asked for, or read from stdin."""
    from jobserver.cli import users

    users.entry(name, permission or [], role or []).show(as_json=as_json)


@config_app.command("check-users")
def config_check_users(
    file: Annotated[Path, typer.Argument(help="Users file.")], as_json: JsonOption = False
) -> None:
    """Say what is wrong with a users file."""
    from jobserver.cli import users

    users.check(file).show(as_json=as_json)


@config_app.command("certificates")
def config_certificates(
    hosts: Annotated[
        list[str] | None,
        typer.Argument(help="Names and addresses of all servers, beside localhost.", metavar="[HOST]..."),
    ] = None,
    directory: Annotated[
        Path,
        typer.Option(
            "--dir", help="Folder for the files; give it again to renew the certificate.", file_okay=False
        ),
    ] = Path("tls"),
    days: Annotated[int, typer.Option(min=1, max=3650, help="For how long the certificate is valid.")] = 365,
    as_json: JsonOption = False,
) -> None:
    """Make an authority and a certificate for trying TLS, and print the settings that name them."""
    import yaml

    from jobserver.local import certificates

    made = certificates.make(directory, hosts or (), days)
    advice = f"# Clients need only {made.ca.name}. Keep {made.ca_key.name} away from the servers."
    Told(yaml.safe_dump({"server": made.settings}, sort_keys=False) + advice, made.settings).show(
        as_json=as_json
    )


@config_app.command("check")
def config_check(
    file: Annotated[Path, typer.Argument(help="Settings file.")], as_json: JsonOption = False
) -> None:
    """Say what is wrong with a settings file."""
    from jobserver.cli import settings_check

    settings_check.check(file).show(as_json=as_json)


@config_app.command("default")
def config_default(as_json: JsonOption = False) -> None:
    """Print a settings file with every key, its meaning and its default."""
    from jobserver.settings.document import default_file
    from jobserver.settings.loading import defaults

    Told(default_file().removesuffix("\n"), defaults().model_dump(mode="json")).show(as_json=as_json)


@checkpoint_app.command("ls")
def checkpoint_ls(config: ConfigOption, as_json: JsonOption = False) -> None:
    """List the contexts that have a checkpoint."""
    from jobserver.cli import checkpoint

    checkpoint.ls(config, as_json=as_json)


@checkpoint_app.command("show")
def checkpoint_show(
    context: Annotated[str, typer.Argument(help="Id of the context.")],
    config: ConfigOption,
    manifest: Annotated[str | None, typer.Option(help="An older manifest, as <epoch>-<number>.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Show what a restore of a context would find."""
    from jobserver.cli import checkpoint

    checkpoint.show(config, context, manifest, as_json=as_json)


@checkpoint_app.command("verify")
def checkpoint_verify(
    config: ConfigOption, contexts: ContextsArgument = None, as_json: JsonOption = False
) -> None:
    """Check manifests and data files. Exit code 1: something is damaged."""
    from jobserver.cli import checkpoint

    sys.exit(checkpoint.verify(config, contexts or (), as_json=as_json))


@checkpoint_app.command("prune")
def checkpoint_prune(
    config: ConfigOption,
    contexts: ContextsArgument = None,
    yes: Annotated[
        bool, typer.Option("--yes", help="Remove them. Without it, only print what would be removed.")
    ] = False,
    as_json: JsonOption = False,
) -> None:
    """Remove the checkpoints of ended contexts. Those that were kept, or that SQL does not know, must be named."""
    from jobserver.cli import checkpoint

    checkpoint.prune(config, contexts or (), yes=yes, as_json=as_json)


@db_app.command("upgrade")
def db_upgrade(config: ConfigOption, as_json: JsonOption = False) -> None:
    """Bring the schema up to what this version needs."""
    from jobserver.cli import db

    db.upgrade(config).show(as_json=as_json)


@db_app.command("current")
def db_current(config: ConfigOption, as_json: JsonOption = False) -> None:
    """Print the revision of the schema."""
    from jobserver.cli import db

    db.current(config).show(as_json=as_json)


@db_app.command("check")
def db_check(config: ConfigOption, as_json: JsonOption = False) -> None:
    """Say whether this version can use the database."""
    from jobserver.cli import db

    db.check(config).show(as_json=as_json)


@db_app.command("prune")
def db_prune(
    config: ConfigOption,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only count what would be removed.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Remove now what section `retention` of the settings no longer keeps. Servers may run meanwhile."""
    from jobserver.cli import db

    db.prune(config, dry_run=dry_run).show(as_json=as_json)


@db_app.command("export")
def db_export(
    file: Annotated[Path, typer.Argument(help="New file to write.", dir_okay=False)],
    config: ConfigOption,
    as_json: JsonOption = False,
) -> None:
    """Write the whole database to a file of JSON lines, as a backup or to move to another database."""
    from jobserver.cli import db

    db.export(config, file).show(as_json=as_json)


@db_app.command("import")
def db_import(
    file: Annotated[Path, typer.Argument(help="File of `db export`.", dir_okay=False)],
    config: ConfigOption,
    as_json: JsonOption = False,
) -> None:
    """Fill an empty database (`db upgrade` makes its tables) from an exported file: with all of it, or nothing."""
    from jobserver.cli import db

    db.take_in(config, file).show(as_json=as_json)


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
