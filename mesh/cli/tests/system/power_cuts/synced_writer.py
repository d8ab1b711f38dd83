"""Appends records to a file in its state, and syncs each one. Reports go into the folder that the argument names.

`found` gets the number of intact records at each start. `acknowledged` gets the number of records after each sync.
"""

import hashlib
import os
import sys
import time
from pathlib import Path

# A record spans several sectors, so a power cut can tear it.
RECORD_BYTES = 3000


def record(index: int) -> bytes:
    return hashlib.shake_128(str(index).encode()).digest(RECORD_BYTES)


def report(name: str, number: int) -> None:
    with Path(sys.argv[1], name).open("a") as file:
        file.write(f"{number}\n")


def main() -> None:
    data = os.open("state/records", os.O_RDWR | os.O_CREAT, 0o600)
    count = 0
    while os.pread(data, RECORD_BYTES, count * RECORD_BYTES) == record(count):
        count += 1
    report("found", count)
    os.fsync(os.open("state", os.O_RDONLY))
    while True:
        os.pwrite(data, record(count), count * RECORD_BYTES)
        os.fdatasync(data)
        count += 1
        report("acknowledged", count)
        time.sleep(0.02)


main()
