"""Substitutes environment variables in a settings file. `${NAME}` or `${NAME:-default}` must be the entire value of a setting."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import yaml

from jobserver.model.errors import SettingsRefused

_VARIABLE = re.compile(r"\$\{([A-Za-z_][A-Za-z0-9_]*)(?::-(.*))?\}", re.DOTALL)
_SECRET_SETTINGS = (("cluster", "secret"), ("database", "password"), ("database", "url"))


def filled(sections: Mapping[str, Any], environ: Mapping[str, str]) -> dict[str, Any]:
    """Returns the sections with variables substituted. As in a shell, the default also applies if the variable is empty.

    Raises SettingsRefused, with one line per missing variable.
    """
    absent: list[str] = []
    values = {key: _filled(value, environ, key, absent) for key, value in sections.items()}
    if absent:
        raise SettingsRefused("\n".join(absent))
    return values


def secret_variables(sections: Mapping[str, Any]) -> list[str]:
    """Returns the names of the variables that supply secrets to these sections. A database URL can contain a password."""
    values = (sections.get(section, {}).get(key) for section, key in _SECRET_SETTINGS)
    return [found[1] for value in values if (found := _VARIABLE.fullmatch(str(value)))]


def _filled(value: Any, environ: Mapping[str, str], key: str, absent: list[str]) -> Any:
    if isinstance(value, dict):
        return {name: _filled(item, environ, f"{key}.{name}", absent) for name, item in value.items()}
    if isinstance(value, list):
        return [_filled(item, environ, f"{key}.{place}", absent) for place, item in enumerate(value)]
    found = _VARIABLE.fullmatch(value) if isinstance(value, str) else None
    if found is None:
        return value
    name, default = found.groups()
    if default is None and name not in environ:
        absent.append(
            f"{key}: the environment variable {name} is not set. Set it, or specify a default: ${{{name}:-…}}."
        )
    return _typed(environ.get(name) or default or "")


def _typed(text: str) -> Any:
    """Parses the text as a plain YAML scalar: a number, a boolean, null or a string."""
    loader = yaml.SafeLoader("")
    tag = loader.resolve(yaml.ScalarNode, text, (True, False))
    try:
        return loader.construct_object(yaml.ScalarNode(tag, text))
    except (ValueError, yaml.YAMLError):  # the text resembles a number or a date, but is not a valid one
        return text
