"""Restarts a job process if the job's code bundles a compiled package, such as NumPy, that the process has already imported."""

from __future__ import annotations

import json
import os
import socket
import sys

from jobserver.job_process.channel import Channel, Message
from jobserver.memory_files import memory_file


def begin(control: Channel, door: socket.socket, first: Message, order: Message) -> None:
    """Replaces this process with a new interpreter, which inherits the connections and runs `order`. Never returns."""
    told = memory_file("order")
    os.write(told, json.dumps([{**first, "unread": control.unread.hex()}, order]).encode())
    os.lseek(told, 0, os.SEEK_SET)
    descriptors = [control.socket.fileno(), door.fileno(), told]
    for descriptor in descriptors:
        os.set_inheritable(descriptor, True)
    os.execv(sys.executable, [sys.executable, "-P", "-m", __name__, *map(str, descriptors)])


def main() -> None:
    """Puts the job's code first on the import path before importing PySpark and its dependencies, then runs the job process."""
    control, door, told = (int(argument) for argument in sys.argv[1:])
    with os.fdopen(told, "rb") as file:
        first, order = json.load(file)
    if "folder" in order:  # absent for a Livy session, which has no uploaded code
        sys.path.insert(0, order["folder"])
    sys.path.extend(order.get("paths", ()))
    from jobserver.job_process.process import run

    run(socket.socket(fileno=control), socket.socket(fileno=door), first, order)


if __name__ == "__main__":
    main()
