"""The error for a file that cannot be loaded, and the handling of bad rows."""

from __future__ import annotations

from dataclasses import dataclass, field


class UnreadableFile(Exception):
    """The file is malformed or ambiguous. The message gives the position in the file, and any option that solves the problem."""


class EmptyFile(UnreadableFile):
    """The file has no rows. Among several files, it is skipped."""


def quoted(value: str) -> str:
    """A value from the file, shortened and quoted for a message."""
    return repr(value if len(value) <= 60 else f"{value[:57]}...")


def listed(values: list[str], most: int = 10) -> str:
    """The first of the values, quoted for a message."""
    more = f" and {len(values) - most:,} more" if len(values) > most else ""
    return ", ".join(map(quoted, values[:most])) + more


@dataclass(slots=True)
class BadRows:
    """Refuses the first bad row of a file or, if `skip` is true, counts all of them and keeps the first problems."""

    skip: bool
    count: int = 0
    problems: list[str] = field(default_factory=list)

    def add(self, problem: str, remedy: str = "") -> None:
        """Raises UnreadableFile unless bad rows are skipped. `problem` is a sentence that names the line."""
        if not self.skip:
            advice = "To load the other rows, set the option 'bad_rows' to skip."
            raise UnreadableFile(" ".join(filter(None, (problem, remedy, advice)))) from None
        self.count += 1
        self.problems += [problem] * (self.count <= 10)

    def notes(self) -> list[str]:
        return [f"Bad rows were skipped ({self.count:,}). {' '.join(self.problems)}"] if self.count else []
