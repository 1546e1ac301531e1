"""The API for Python jobs. Importing this package does not import Spark."""

from sparkjobserver.api import (
    JobEnvironment,
    NamedObjects,
    ObjectDamaged,
    Progress,
    SparkJob,
    ValidationProblem,
    build_problems,
)

__all__ = [
    "JobEnvironment",
    "NamedObjects",
    "ObjectDamaged",
    "Progress",
    "SparkJob",
    "ValidationProblem",
    "build_problems",
]
