"""Uploaded code below a folder, imported as job processes do it. What is shipped to executors is only recorded."""

import hashlib
import io
import os
import sys
import zipfile
from contextlib import contextmanager
from unittest import mock

from checkpoint.errors import Missing
from jobserver.driver.code.uploads import DriverBinary, Uploads
from jobserver.job_process.loading import load, main_class
from jobserver.job_process.module_isolation import put_first
from jobserver.model import BinaryType


def zipped(files):
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    return out.getvalue()


class Place:
    """Uploads below a folder. `shipped`: the folders that executors got."""

    def __init__(self, folder):
        self.folder = folder
        self.shipped = []
        self.stored = {}
        self.uploads = Uploads(folder / "code", self._ship, self._read)

    def _ship(self, folder):
        self.shipped.append(folder.name)
        return (str(folder),)

    def _read(self, digest):
        if digest not in self.stored:
            raise Missing(f"no binary {digest}")
        return self.stored[digest]

    def unpacked(self, data, main="job:run", kind=BinaryType.ZIP, digest=None):
        """The code of a job whose upload is a file."""
        data = data.encode() if isinstance(data, str) else data
        path = self.folder / "binary"
        path.write_bytes(data)
        digest = digest or hashlib.sha256(data).hexdigest()
        return self.uploads.of_job(main_class(main), [DriverBinary("b", kind, digest, path)])

    def loaded(self, data, main="job:run", kind=BinaryType.ZIP):
        """The class or function of a job, imported as a job process does it."""
        assert put_first(self.unpacked(data, main, kind).folder)
        return load(main_class(main), "b")

    @contextmanager
    def process(self):
        """What is imported from below the folder in this block is forgotten after it, as at the end of a process. Modules that
        had to make way for it are there again."""
        path, modules = list(sys.path), dict(sys.modules)
        try:
            with mock.patch.dict(os.environ):
                yield self
        finally:
            sys.path[:] = path
            for name, module in sorted(sys.modules.items(), reverse=True):  # modules before their packages
                paths = [getattr(module, "__file__", None), *(getattr(module, "__path__", None) or ())]
                if any(str(path).startswith(str(self.folder)) for path in paths):
                    del sys.modules[name]
            for name, module in modules.items():
                sys.modules.setdefault(name, module)
