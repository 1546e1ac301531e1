"""The JVM and Python agree on the catalog's requests."""

import json
import re
from dataclasses import fields

from jobserver.driver.catalog import requests
from jobserver.jvm.build import SOURCES


def test_each_request_has_the_same_fields_and_types_in_java():
    source, found = (SOURCES / "java/catalog/CatalogRequests.java").read_text(), {}
    for parameters, kind, rest in re.findall(r"\(([^()]*)\) \{[^;{]*request\(Type\.(\w+)\)([^;]*);", source):
        types = {
            name: {"String": "str", "boolean": "bool", "long": "int"}[java]
            for java, name in map(str.split, parameters.split(","))
        }
        found[kind] = {key: types[value] for key, value in re.findall(r'put\("(\w+)", (\w+)\)', rest)}
    assert found == {
        name: {each.name: each.type for each in fields(kind)} for name, kind in requests.TYPES.items()
    }


def test_names_are_converted_to_lower_case_and_statements_are_not():
    def decode(**sent):
        return requests.decode(json.dumps({"id": "1", **sent}))[1:]

    assert decode(type="GetPlan", caller="job null,null,null,null", name="Sales") == (
        requests.DRIVER,
        requests.GetPlan("sales"),
    )
    assert decode(type="ParseStatement", caller="S", text="'A'") == (
        requests.Caller("S"),
        requests.ParseStatement("'A'"),
    )
