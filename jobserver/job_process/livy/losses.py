"""Decides which statement fails because of state that could not be restored. Each loss fails one statement. Pure."""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Container

from jobserver.job_process.livy.saved import NAME, Loss
from jobserver.job_process.statements import words_in
from jobserver.model.session_state import loss_report

IN_SQL = ("view", "function", "table function", "variable")
_DEFINED = re.compile(
    r"\b(?:view|function|declare(?:\s+or\s+replace)?(?:\s+var(?:iable)?)?)\s+(?:if\s+(?:not\s+)?exists\s+)?(?:`[^`]+`|\w+)",
    re.IGNORECASE,
)
_UNDEFINED = re.compile(r"name '(\w+)' is not defined")


class NameLost(Exception):
    """The statement needs something that was lost."""


class Losses:
    """`untold`: the losses for which no statement has failed yet. All checks raise NameLost."""

    def __init__(self) -> None:
        self.untold: list[Loss] = []

    def check_any(self) -> None:
        """Before each statement: a setting or a file that is missing may change what any of them does."""
        self._tell(lambda one: one.kind not in (NAME, *IN_SQL))

    def check_python(self, tree: ast.AST) -> None:
        """Before Python code runs: the names that it reads and does not make."""
        if self.untold:
            read = _only_read(tree)
            self._tell(lambda one: one.kind == NAME and one.name in read)

    def check_error(self, message: str) -> None:
        """After it has failed: a name that an older function has missed, here or on an executor."""
        missed = _UNDEFINED.findall(message)
        self._tell(lambda one: one.kind == NAME and one.name in missed)

    def check_sql(self, text: str, defined: Callable[[], Container[tuple[str, str]]]) -> None:
        """Before SQL runs, which would take a table for the lost view of its name. `defined`: the kinds and names there are."""
        if self.untold:
            words = words_in(_DEFINED.sub("", text))
            self._tell(
                lambda one: (
                    one.kind in IN_SQL and one.name.lower() in words and (one.kind, one.name) not in defined()
                )
            )

    def _tell(self, needed: Callable[[Loss], bool]) -> None:
        if told := list(filter(needed, self.untold)):
            self.untold = [one for one in self.untold if one not in told]
            raise NameLost(loss_report([one.description for one in told]))


def _only_read(tree: ast.AST) -> set[str]:
    read, made = set[str](), set[str]()
    for node in ast.walk(tree):
        if isinstance(node, ast.Name):
            (read if isinstance(node.ctx, ast.Load) else made).add(node.id)
        elif isinstance(node, ast.alias):
            made.add((node.asname or node.name).partition(".")[0])
        elif isinstance(node, ast.arg):
            made.add(node.arg)
        elif isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.ExceptHandler)):
            made.add(node.name or "")
    return read - made
