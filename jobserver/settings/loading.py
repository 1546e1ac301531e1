"""Loads the YAML file into validated `Settings`, and turns pydantic's errors into messages for the operator."""

from __future__ import annotations

import difflib
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode

import yaml
from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from jobserver.model.errors import SettingsRefused
from jobserver.settings.checks import unsafe_together
from jobserver.settings.environment import filled, secret_variables
from jobserver.settings.model import ClusterSettings, DatabaseSettings, Settings, ZooKeeperSettings
from jobserver.settings.yaml_files import SettingsLoader, fault_in

_EXPECTED = {
    "int_type": "an integer",
    "float_type": "a number",
    "string_type": "a string",
    "bool_type": "true or false",
    "dict_type": "a mapping of keys to values",
    "model_type": "a section (a mapping of keys to values)",
    "path_type": "a path",
}
_SECRET_KEYS = frozenset({"cluster.secret", "database.password", "s3.endpoint"})


def defaults() -> Settings:
    return Settings()


def load(path: Path) -> Settings:
    """Loads a YAML settings file. If the file is unreadable or invalid, raises SettingsRefused with one line per error."""
    return settings_of(read_sections(path))


def read_sections(path: Path) -> dict[str, Any]:
    """Reads a YAML file's sections without validating them, and substitutes environment variables. Raises SettingsRefused."""
    sections = filled(_read(path), os.environ)
    server = sections.get("server") or {}
    # Unlike a key in the file, the variable does not stop an earlier release from starting.
    if (zone := server.get("zone", os.environ.get("JOBSERVER_ZONE"))) is not None:
        sections["server"] = {**server, "zone": None if zone == "" else zone}
    return sections


def unset_secret_variables(path: Path) -> None:
    """Unsets the variables that supply secrets to a file that has been loaded, so that child processes do not inherit them."""
    for name in secret_variables(_read(path)):
        os.environ.pop(name, None)


def _read(path: Path) -> Mapping[str, Any]:
    try:
        text = path.read_text(encoding="utf-8-sig")
    except (OSError, UnicodeDecodeError) as error:
        raise SettingsRefused(f"The configuration file {path} cannot be read: {error}.") from error
    return _parsed(text, path)


def settings_of(values: Mapping[str, Any]) -> Settings:
    """Validates a mapping of sections. Raises SettingsRefused, with one line per error."""
    try:
        settings = Settings.model_validate(dict(values))
    except ValidationError as error:
        raise SettingsRefused("\n".join(_sentence(fault) for fault in error.errors())) from error
    if faults := unsafe_together(settings):
        raise SettingsRefused("\n".join(faults))
    return settings


def secret_of(cluster: ClusterSettings) -> str:
    """Returns the cluster secret from `secret` or `secret_file`, or "" if neither is set. Raises SettingsRefused."""
    if cluster.secret is not None:
        return cluster.secret.get_secret_value()
    return secret_in("cluster.secret_file", cluster.secret_file)


def zookeeper_password(zookeeper: ZooKeeperSettings) -> str:
    """The password with which servers log in to ZooKeeper; empty if there is none. Raises SettingsRefused."""
    return secret_in("zookeeper.password_file", zookeeper.password_file)


def database_url(database: DatabaseSettings, environ: Mapping[str, str]) -> str:
    """Returns the database URL with all connection options, including the password. Raises SettingsRefused."""
    password = database.password.get_secret_value() if database.password is not None else ""
    password = password or secret_in("database.password_file", database.password_file)
    parts = {
        "user": database.user or environ.get("JOBSERVER_DATABASE_USER", ""),
        "password": password or environ.get("JOBSERVER_DATABASE_PASSWORD", ""),
        "tls": "true" if database.tls else "",
        "tls_ca": str(database.tls_ca or ""),
        "tls_cert": str(database.tls_cert or ""),
        "tls_key": str(database.tls_key or ""),
        "readers": str(database.readers),
    }
    return _with_query(database.url, {name: value for name, value in parts.items() if value})


def _with_query(url: str, parts: Mapping[str, str]) -> str:
    """Adds query parameters to the URL, replacing those with the same names. SQLite URLs are returned unchanged."""
    if url.startswith("sqlite"):
        return url
    address, _, query = url.partition("?")
    own = [(name, value) for name, value in parse_qsl(query) if name not in parts]
    return f"{address}?{urlencode([*own, *parts.items()])}"


def secret_in(key: str, file: Path | None) -> str:
    """Returns the secret stored in `file`, or "" if `file` is None. Raises SettingsRefused."""
    if file is None:
        return ""
    try:
        secret = file.read_text(encoding="utf-8-sig").split("\n", 1)[0].strip()
    except (OSError, UnicodeDecodeError) as error:
        raise SettingsRefused(f"{key} cannot be read: {error}.") from error
    if not secret:
        raise SettingsRefused(f"The first line of {key} {file} is empty, but it must contain the secret.")
    return secret


def _parsed(text: str, path: Path) -> dict[str, Any]:
    try:
        values = yaml.load(text, Loader=SettingsLoader)
    except yaml.YAMLError as error:
        raise SettingsRefused(
            f"The configuration file {path} is not valid YAML: {fault_in(error)}."
        ) from error
    if values is None:
        return {}
    if not isinstance(values, dict):
        raise SettingsRefused(
            f"The configuration file {path} must contain a mapping of sections, but it contains {values!r}."
        )
    # A section whose keys are all commented out is parsed as null. Treat it as empty.
    return {str(key): {} if value is None else value for key, value in values.items()}


def _sentence(fault: ErrorDetails) -> str:
    key = ".".join(str(part) for part in fault["loc"])
    kind = fault["type"]
    if kind == "extra_forbidden":
        return _unknown_key(key)
    shown = "the value" if key in _SECRET_KEYS else repr(fault["input"])
    return f"{key}: {shown} is not {_expected(fault)}."


def _expected(fault: ErrorDetails) -> str:
    """Returns the words that complete the error message "<key>: <value> is not …", such as "at least 1"."""
    context = fault.get("ctx", {})
    match fault["type"]:
        case "value_error":
            return str(context["error"])
        case "literal_error":
            return f"one of {context['expected']}"
        case "greater_than":
            return f"greater than {context['gt']:g}"
        case "greater_than_equal":
            return f"at least {context['ge']:g}"
        case "less_than_equal":
            return f"at most {context['le']:g}"
        case "string_pattern_mismatch":
            return f"of the form {context['pattern']}"
        case "string_too_short":
            return f"a string of at least {context['min_length']} character"
        case kind:
            return _EXPECTED.get(kind, f"valid ({fault['msg']})")


def _unknown_key(key: str) -> str:
    near = nearest_key(key)
    hint = f"; did you mean {near}?" if near else "."
    return f"{key} is not a known setting{hint}"


def nearest_key(key: str) -> str | None:
    """Suggests a known key for an unknown `key`. Prefers the same name in another section to a name that is only similar."""
    section, _, name = key.rpartition(".")
    names = {known: known.rpartition(".") for known in known_keys()}
    same = {last: known for known, (of, _, last) in names.items() if of == section}
    others = {last: known for known, (_, _, last) in names.items()}
    for choice, cutoff in ((others, 1.0), (same, 0.6), (others, 0.8)):
        if near := difflib.get_close_matches(name, choice, n=1, cutoff=cutoff):
            return choice[near[0]]
    return None


def known_keys() -> list[str]:
    """The full names of all sections and keys."""
    keys = []
    for name, section in Settings.model_fields.items():
        keys.append(name)
        assert isinstance(section.annotation, type)
        assert issubclass(section.annotation, BaseModel)
        keys.extend(f"{name}.{key}" for key in section.annotation.model_fields)
    return keys
