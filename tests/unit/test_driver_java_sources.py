"""The Java sources that drivers compile while they run."""

from importlib import resources

import pytest


@pytest.mark.parametrize("name", ["GeneratedCode", "JobCalls", "PooledSession"])
def test_sources_for_both_name_no_class_that_only_one_spark_or_scala_has(name):
    text = resources.files("jobserver.driver").joinpath("java_source", f"{name}.java").read_text()
    for only_in_one in ("sql.classic", "artifactManager", "JobArtifact", "javaapi", ".tempVariableManager()"):
        assert only_in_one not in text


@pytest.mark.parametrize(
    "name",
    [
        "AsideCache",
        "GeneratedCode",
        "JarScopeSpark3",
        "JarScopeSpark4",
        "JobCalls",
        "PooledSession",
        "QueryShapes",
        "TurnsPool",
    ],
)
def test_a_driver_of_release_190e955_finds_its_sources_after_an_upgrade_of_the_package(name):
    assert resources.files("jobserver.driver").joinpath("java_source", f"{name}.java").is_file()
