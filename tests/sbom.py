"""Checks of the software bill of materials that the archive and the image share."""

import subprocess

from tests.clients.environments import program

VALIDATE = """
import sys
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator

error = JsonStrictValidator(SchemaVersion.V1_6).validate_str(sys.stdin.read())
sys.exit(error and str(error)[:2000])
"""


def validate(text):
    """Raises an error unless the text conforms to the CycloneDX 1.6 schema."""
    subprocess.run([program("cyclonedx"), "-c", VALIDATE], input=text, text=True, check=True)


def versions(bill, kind):
    """Maps the name of each component to its version, for one type of package URL, such as `pypi`."""
    return {
        each["name"]: each["version"]
        for each in bill["components"]
        if each.get("purl", "").startswith(f"pkg:{kind}/")
    }
