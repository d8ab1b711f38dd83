"""The service of `log`: does jobs in its folder `state`.

    log_load.py SOCKET

A client sends the name of a job and its arguments as a line of JSON, and gets a number when the job is done.
All data is random, so that neither compression nor equal chunks help.
"""

import hashlib
import json
import os
import random
import shutil
import socket
import sys
import time
from collections.abc import Callable

MB, PAGE = 1_000_000, 4096


def sync(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def clear() -> float:
    shutil.rmtree("state/work", ignore_errors=True)
    os.mkdir("state/work")
    sync("state")
    return 0


def fill(size_mb: int) -> float:
    """Makes the file that `scatter` changes. Returns the bytes written."""
    with open("state/work/file", "wb") as file:
        for _ in range(size_mb):
            file.write(os.urandom(MB))
    sync("state/work/file")
    return size_mb * MB


def bulk(size_mib: int) -> float:
    """Writes of 1 MiB and a final fsync. Returns MB a second."""
    blocks = [os.urandom(1 << 20) for _ in range(size_mib)]
    began = time.monotonic()
    with open("state/work/bulk", "wb") as file:
        file.writelines(blocks)
    sync("state/work/bulk")
    return (size_mib << 20) / MB / (time.monotonic() - began)


def small_files(count: int) -> float:
    """Files of 4 KiB, 100 in each folder, and a final fsync of the top folder. Returns files a second."""
    contents = [os.urandom(PAGE) for _ in range(count)]
    began = time.monotonic()
    for number, content in enumerate(contents):
        if number % 100 == 0:
            os.mkdir(f"state/work/{number // 100}")
        descriptor = os.open(f"state/work/{number // 100}/{number}", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)
        os.write(descriptor, content)
        os.close(descriptor)
    sync("state/work")
    return count / (time.monotonic() - began)


def scatter(count: int, each_second: int, is_synced: bool) -> float:
    """Replaces random pages at a steady rate. Returns the longest pause in seconds: from when a write was due to its end."""
    with open("state/work/file", "r+b", buffering=0) as file:
        pages, longest, due = os.fstat(file.fileno()).st_size // PAGE, 0.0, time.monotonic()
        for _ in range(count):
            time.sleep(max(0, due - time.monotonic()))
            os.pwrite(file.fileno(), os.urandom(PAGE), random.randrange(pages) * PAGE)
            if is_synced:
                os.fdatasync(file.fileno())
            now = time.monotonic()
            longest, due = max(longest, now - due), max(due + 1 / each_second, now)
    return longest


def commits(count: int) -> float:
    """Replaces random pages, each followed by a `commit`. Returns the longest wait in seconds."""
    with open("state/work/file", "r+b", buffering=0) as file, socket.socket(socket.AF_UNIX) as control:
        control.connect(os.environ["HEDGEROW_CONTROL"])
        pages, longest = os.fstat(file.fileno()).st_size // PAGE, 0.0
        for _ in range(count):
            os.pwrite(file.fileno(), os.urandom(PAGE), random.randrange(pages) * PAGE)
            began = time.monotonic()
            control.sendall(b"commit\n")
            if not (answer := control.recv(64)).startswith(b"ok"):
                raise RuntimeError(answer)
            longest = max(longest, time.monotonic() - began)
    return longest


def library(size_mb: int, count: int) -> float:
    """So many files of equal size, 1,000 in each folder, and a final fsync. Returns the seconds."""
    began, size = time.monotonic(), size_mb * MB // count
    for number in range(count):
        if number % 1000 == 0:
            os.mkdir(f"state/work/{number // 1000}")
        with open(f"state/work/{number // 1000}/{number}", "wb") as file:
            file.writelines(os.urandom(min(MB, size - at)) for at in range(0, size, MB))
    sync("state/work")
    return time.monotonic() - began


def checksum() -> float:
    """Of the names and the content of all files."""
    digest = hashlib.sha1()
    for folder, below, names in os.walk("state/work"):
        below.sort()
        for path in sorted(os.path.join(folder, name) for name in names):
            with open(path, "rb") as file:
                digest.update(path.encode() + hashlib.file_digest(file, "sha1").digest())
    return int.from_bytes(digest.digest()[:6])


def nothing() -> float:
    return 0


def size() -> float:
    return os.path.getsize("state/work/file")


def main() -> None:
    jobs: list[Callable[..., float]] = [clear, fill, bulk, small_files, scatter, commits, library, checksum, nothing, size]
    listener = socket.socket(socket.AF_UNIX)
    # An abstract name ends with its process.
    listener.bind(f"\0{sys.argv[1]}")
    listener.listen()
    while True:
        with listener.accept()[0] as connection:
            name, *arguments = json.loads(connection.makefile().readline())
            result = next(job for job in jobs if job.__name__ == name)(*arguments)
            connection.sendall(f"{result}\n".encode())


if __name__ == "__main__":
    main()
