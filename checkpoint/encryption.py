"""Encrypts small values with AES-GCM, and stores the data keys that protect credentials at rest.

A value is encrypted with a random data key, whose file is encrypted with the cluster secret. A rotation of that secret therefore
rewrites only the key files. It could not rewrite manifests, because each has the digest of its predecessor.
"""

from __future__ import annotations

import hmac
import os
import re
from contextlib import suppress
from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from checkpoint.errors import Corrupt, Missing
from checkpoint.files import FileStore
from checkpoint.keys import Secret, fingerprint, keyring
from checkpoint.layout import KEYS
from checkpoint.sealing import persist, seal

NONCE_BYTES = 12
_KEY_ID = "[0-9a-f]{12}-[0-9a-f]{16}"
ENCRYPTED = re.compile(rf"encrypted:v1:({_KEY_ID}):([0-9a-f.]+)")


def encrypt(data: bytes, secret: bytes, purpose: bytes) -> str:
    nonce = os.urandom(NONCE_BYTES)
    return f"{nonce.hex()}.{AESGCM(hmac.digest(secret, purpose, 'sha256')).encrypt(nonce, data, None).hex()}"


def decrypt(message: str, secret: bytes, purpose: bytes) -> bytes | None:
    """None if the message was changed, or was encrypted with another secret or purpose."""
    try:
        nonce, encrypted = map(bytes.fromhex, message.split("."))
        return AESGCM(hmac.digest(secret, purpose, "sha256")).decrypt(nonce, encrypted, None)
    except (InvalidTag, ValueError):
        return None


@dataclass(frozen=True, slots=True, repr=False)
class DataKeys:
    """Thread-safe. Every call reads the store, and may raise StoreUnavailable."""

    files: FileStore
    secret: Secret

    def encrypt(self, data: bytes) -> str:
        """Returns a text that matches ENCRYPTED."""
        path, key = self._current()
        return f"encrypted:v1:{path.removeprefix(f'{KEYS}/')}:{encrypt(data, key, b'value')}"

    def decrypt(self, text: str) -> bytes:
        """Raises Missing or Corrupt."""
        found = ENCRYPTED.fullmatch(text)
        if not found or (data := decrypt(found[2], self._read(f"{KEYS}/{found[1]}"), b"value")) is None:
            raise Corrupt("the encrypted value was changed")
        return data

    def _read(self, path: str) -> bytes:
        if (key := _unwrapped(persist(lambda: self.files.read(path)), self.secret)) is None:
            raise Corrupt(f"the key file {path} is damaged, or needs an earlier cluster secret")
        return key

    def _current(self) -> tuple[str, bytes]:
        """Each cluster secret gets a new key, because the previous one may have leaked. Concurrent calls may create several."""
        prefix = f"{KEYS}/{fingerprint(keyring(self.secret).signing)}-"
        for path in key_paths(self.files):
            if path.startswith(prefix):
                with suppress(Missing, Corrupt):
                    return path, self._read(path)
        path, key, keys = prefix + os.urandom(8).hex(), os.urandom(32), keyring(self.secret)
        seal(self.files, path, _wrapped(key, keys))
        if keyring(self.secret).signing != keys.signing:  # a rotation may have listed the files meanwhile
            persist(lambda: self.files.replace(path, _wrapped(key, self.secret)))
        return path, key


def key_paths(files: FileStore) -> list[str]:
    return [f"{KEYS}/{name}" for name in persist(lambda: files.names(KEYS)) if re.fullmatch(_KEY_ID, name)]


def rewrapped_key(data: bytes, secret: Secret) -> bytes | None:
    """A key file that needs only the signing key: `data` itself if it does already. None if no accepted key can read it."""
    if _unwrapped(data, keyring(secret).signing):
        return data
    key = _unwrapped(data, secret)
    return key and _wrapped(key, secret)


def _wrapped(key: bytes, secret: Secret) -> bytes:
    return encrypt(key, keyring(secret).signing, b"data key").encode()


def _unwrapped(data: bytes, secret: Secret) -> bytes | None:
    found = (decrypt(data.decode("latin-1"), one, b"data key") for one in keyring(secret).accepted)
    return next(filter(None, found), None)
