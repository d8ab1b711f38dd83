"""The service of `log`: does jobs in its folder `state`.

    log_load.py SOCKET

A client sends the name of a job and its arguments as a line of JSON, and gets a number when the job is done.
Apart from `record` and `save`, all data is random, so that neither compression nor equal chunks help.
"""

import functools
import hashlib
import json
import os
import random
import shutil
import socket
import sqlite3
import sys
import time
from collections.abc import Callable

MB, PAGE = 1_000_000, 4096
CACHED_FILES = 500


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


def cached_reads(count: int) -> float:
    """Opens and reads the files of `small_files` in turn. Returns files a second."""
    paths = [f"state/work/{number // 100}/{number}" for number in range(CACHED_FILES)]
    began = 0.0
    # The first turn fills the caches.
    for number in range(-CACHED_FILES, count):
        began = time.monotonic() if number == 0 else began
        descriptor = os.open(paths[number % CACHED_FILES], os.O_RDONLY)
        os.read(descriptor, 2 * PAGE)
        os.close(descriptor)
    return count / (time.monotonic() - began)


def evict(path: str) -> None:
    with open(path, "rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def cold_reads(count: int) -> float:
    """Reads random pages of the file of `fill` from the disk. Returns pages a second."""
    evict("state/work/file")
    with open("state/work/file", "rb", buffering=0) as file:
        pages = random.sample(range(os.fstat(file.fileno()).st_size // PAGE), count)
        began = time.monotonic()
        for page in pages:
            os.pread(file.fileno(), PAGE, page * PAGE)
    return count / (time.monotonic() - began)


def save(source: str, name: str) -> float:
    """Replaces a file by a rename, as careful programs do."""
    with open(source, "rb") as old, open("state/work/new", "wb") as new:
        shutil.copyfileobj(old, new)
    sync("state/work/new")
    os.rename("state/work/new", f"state/work/{name}")
    sync("state/work")
    return 0


@functools.cache
def recorder() -> tuple[sqlite3.Connection, random.Random]:
    """The database stays open, because its last close would empty its WAL. Each peer gets the same rows."""
    database = sqlite3.connect("state/work/recorder.db")
    database.executescript("""
        PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
        CREATE TABLE readings (sensor INTEGER, value REAL, at REAL, event TEXT);
        CREATE INDEX by_sensor ON readings (sensor, at);
        CREATE INDEX by_time ON readings (at);
        CREATE INDEX by_event ON readings (event);
    """)
    return database, random.Random(1)


def record(commits: int, rows: int, pause_s: int) -> float:
    """Commits readings of 200 sensors to SQLite, as a home automation does."""
    database, dice = recorder()
    for _ in range(commits):
        with database:
            for _ in range(rows):
                now = time.time()
                values = dice.randrange(200), dice.random(), now, f"{now:.3f}-{dice.getrandbits(32):x}"
                database.execute("INSERT INTO readings VALUES (?, ?, ?, ?)", values)
        time.sleep(pause_s)
    return 0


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
    jobs += [cached_reads, cold_reads, save, record]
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
