"""The location and connection settings of an S3 store. This module holds no credentials and imports no S3 library."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any

_ROOT = re.compile(r"s3://([a-z0-9][a-z0-9._-]{1,61}[a-z0-9])((?:/[\w=+~-][\w=+~.-]*)*)/?", re.ASCII)
"""Matches s3://bucket/prefix. The prefix cannot contain characters that are special in Hadoop paths, such as globs and colons."""
ARCHIVED = "InvalidObjectState"
"""The `kind` of the error for reading an object that a lifecycle rule has archived."""


@dataclass(frozen=True, slots=True)
class S3Access:
    """S3 settings. `endpoint` is None for Amazon S3. `timeout` is in seconds. `jars` is the folder of Spark's S3 connector.

    `profile` names a profile in the AWS files, which then replaces the keys in the environment. Only backup targets have one.
    """

    endpoint: str | None = None
    region: str | None = None
    path_style: bool = True
    timeout: float = 10.0
    jars: str | None = None
    encryption: str | None = None
    kms_key: str | None = None
    profile: str | None = None

    @property
    def encryption_parameters(self) -> dict[str, str]:
        """The parameters that request server-side encryption of a new object."""
        given = {"ServerSideEncryption": self.encryption, "SSEKMSKeyId": self.kms_key}
        return {name: value for name, value in given.items() if value is not None}

    @property
    def signing_region(self) -> str | None:
        """The AWS region for signing requests. If None, botocore and Spark discover the region of the Amazon S3 bucket."""
        return self.region or ("us-east-1" if self.endpoint else None)

    @property
    def bucket_in_path(self) -> bool:
        """Whether URLs name the bucket in their path instead of their host name."""
        return self.path_style and self.endpoint is not None

    @classmethod
    def of_plain(cls, plain: Mapping[str, Any]) -> S3Access:
        """The inverse of `plain`. Raises TypeError for unknown keys."""
        return cls(**plain)

    def plain(self) -> dict[str, Any]:
        """Omits unset values, so that drivers of earlier releases accept the result unless it uses a newer setting."""
        return {key: value for key, value in asdict(self).items() if value is not None}


def is_s3(root: str) -> bool:
    return root.startswith("s3://")


def split_root(root: str) -> tuple[str, str]:
    """The bucket, and the prefix without outer slashes. Raises ValueError without quoting `root`, which may contain a secret."""
    found = _ROOT.fullmatch(root)
    if found is None:
        raise ValueError(
            "an S3 location must have the form s3://bucket/prefix, with a lowercase bucket name and without credentials. "
            "The parts of the prefix may contain letters, digits and the characters _-.=+~, and must not begin with a dot"
        )
    return found[1], found[2].strip("/")
