"""Lists the public interface of a release, one fact on each line, so that a test can check that later releases keep every line.

To add a release to `interface.txt`, run `python -P tests/frozen/interface.py` with that release first on PYTHONPATH.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

from typer.main import get_command

import jobserver
import sparkjobserver
from jobserver import client
from jobserver.cli.main import app
from jobserver.client.aio import AsyncJobClient

FILE = Path(__file__).with_name("interface.txt")
ROOT = Path(jobserver.__file__).parents[1]


def lines() -> set[str]:
    exported = [getattr(package, name) for package in (sparkjobserver, client) for name in package.__all__]
    settings = json.loads((ROOT / "config" / "schema.json").read_text())
    return {
        *_rest_api(_openapi()),
        *_commands("jobserver", get_command(app)),
        *(f"setting {key}" for key in _keys(settings, settings)),
        *(f"context setting {key}" for key in _context_settings()),
        *(
            f"python {package.__name__}.{name}"
            for package in (sparkjobserver, client)
            for name in package.__all__
        ),
        *(line for member in (*exported, AsyncJobClient) for line in _python(member)),
    }


def _openapi() -> dict[str, Any]:
    if jobserver.__version__ == "0.1.0":
        is_package = (ROOT / "jobserver" / "api" / "openapi").is_dir()
        return import_module(f"jobserver.api.openapi{'.document' * is_package}").document()
    routes = import_module("jobserver.daemon.http_api").ALL_ROUTES
    return import_module("jobserver.api.openapi.document").document(routes)


def _rest_api(document: dict[str, Any]) -> Iterator[str]:
    """Routes, their parameters and media types, and the JSON keys of their requests and successful responses."""
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            route = f"{method.upper()} {path}"
            yield route
            for parameter in operation.get("parameters", ()):
                if parameter["in"] != "path" and parameter["schema"].get("type") != "object":
                    yield f"{route} {parameter['in']} {parameter['name']}"
            bodies = {code: body for code, body in operation["responses"].items() if code < "400"}
            for role, body in {**bodies, "body": operation.get("requestBody", {})}.items():
                for media_type, content in body.get("content", {}).items():
                    yield f"{route} {role} {media_type}"
                    yield from (
                        f"{route} {role} .{key}" for key in _keys(content["schema"], document, depth=2)
                    )


def _keys(schema: Any, root: Any, depth: int = 3) -> Iterator[str]:
    """The dotted keys that a JSON schema describes, down to `depth`."""
    if depth == 0 or not isinstance(schema, dict):
        return
    if "$ref" in schema:
        target = root
        for name in schema["$ref"].split("/")[1:]:
            target = target[name]
        yield from _keys(target, root, depth)
    for part in (
        schema.get("items"),
        *(one for key in ("anyOf", "oneOf", "allOf") for one in schema.get(key, ())),
    ):
        yield from _keys(part, root, depth)
    for name, value in schema.get("properties", {}).items():
        yield name
        yield from (f"{name}.{key}" for key in _keys(value, root, depth - 1))


def _commands(name: str, command: Any) -> Iterator[str]:
    yield name
    for parameter in command.params:
        if parameter.param_type_name == "option":
            value = "" if parameter.is_flag else "="
            yield from (f"{name} {flag}{value}" for flag in (*parameter.opts, *parameter.secondary_opts))
            yield from [f"{name} ${parameter.envvar}"] if parameter.envvar else []
    for word, subcommand in getattr(command, "commands", {}).items():
        yield from _commands(f"{name} {word}", subcommand)


def _context_settings() -> list[str]:
    """Releases before 0.3.0 have no table of them."""
    if jobserver.__version__ in ("0.1.0", "0.2.0"):
        return []
    return [each.key for each in import_module("jobserver.model.contexts.settings").SETTINGS.values()]


def _python(member: Any) -> Iterator[str]:
    if callable(member) and not (inspect.isclass(member) and issubclass(member, Exception)):
        yield from _signature(member.__name__, member)
    if inspect.isclass(member):
        for name, value in inspect.getmembers(member):
            if not name.startswith("_") and not hasattr(Exception, name):
                yield f"python {member.__name__}.{name}"
                if inspect.isfunction(value):
                    yield from _signature(f"{member.__name__}.{name}", value)


def _signature(name: str, function: Any) -> Iterator[str]:
    """The number of required parameters, and each parameter with its position. A new optional one at the end changes no line."""
    parameters = [each for each in inspect.signature(function).parameters.values() if each.name != "self"]
    variadic = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    required = sum(each.default is each.empty and each.kind not in variadic for each in parameters)
    yield from (f"python {name} accepts {count} arguments" for count in range(required, len(parameters) + 1))
    for position, each in enumerate(parameters):
        yield f"python {name}({each.name}=)"
        if each.kind is not each.KEYWORD_ONLY:
            yield f"python {name}({position}: {each.name})"


if __name__ == "__main__":
    known = FILE.read_text().splitlines() if FILE.exists() else []
    FILE.write_text("".join(f"{line}\n" for line in sorted({*known, *lines()})))
