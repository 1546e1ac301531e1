"""`jobserver delete`: stops a context, and asks for confirmation before data is lost."""

from __future__ import annotations

from urllib.parse import quote

import typer

from jobserver.cli.told import CommandOutput
from jobserver.client import JobClient


def asks_to_keep(context: str, *, purge: bool) -> bool:
    """Asks the user to confirm the deletion, and exits if the answer is no. Returns whether to keep the context's data."""
    when = "" if purge else " after its undo period"
    typer.echo(
        f"This stops context {context} and its jobs, and permanently deletes its named objects{when}. Type `keep` to "
        "stop the context but keep the named objects for a new context.",
        err=True,
    )
    response = typer.prompt("Delete it? (yes, keep, no)", default="no", err=True).strip().lower()
    if response not in ("y", "yes", "keep"):
        typer.echo("Nothing was deleted.", err=True)
        raise typer.Exit(1)
    return bool(response == "keep")


def delete(client: JobClient, context: str, *, keep_data: bool, purge: bool = False) -> CommandOutput:
    """Deletes a context. Raises Refused or Unavailable."""
    kept = client.read(f"/contexts/{quote(context, safe='')}")["id"] if keep_data else None
    ended = client.delete_context(context, keep_data=keep_data, purge=purge)
    words = f"Context {context} was deleted." if ended else f"Context {context} is stopping."
    if kept is None:
        return CommandOutput(words, {"context": context, "ended": ended})
    return CommandOutput(
        f"{words} Its data was kept. To restore it in a new context, run `jobserver create NAME --conf "
        f"restore-from={kept}`.",
        {"context": context, "ended": ended, "id": kept},
    )
