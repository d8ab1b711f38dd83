"""Commits to SQLite, and reports as `synced_writer.py` does. Each commit adds a row and removes an old one."""

import hashlib
import sqlite3
import sys
import time
from pathlib import Path

# Few rows and a short WAL make SQLite overwrite its pages soon.
ROWS_MAX = 16


def row(number: int) -> tuple[int, bytes]:
    return number, hashlib.shake_128(str(number).encode()).digest(3000)


def report(name: str, number: int) -> None:
    with Path(sys.argv[1], name).open("a") as file:
        file.write(f"{number}\n")


def main() -> None:
    database = sqlite3.connect("state/database")
    database.executescript(
        "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA wal_autocheckpoint = 20;"
        "CREATE TABLE IF NOT EXISTS records (number INTEGER PRIMARY KEY, content BLOB)"
    )
    rows = database.execute("SELECT * FROM records ORDER BY number").fetchall()
    count = rows[-1][0] + 1 if rows else 0
    expected = [row(number) for number in range(count)[-ROWS_MAX:]]
    is_intact = rows == expected and database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    report("found", count if is_intact else 0)
    while True:
        with database:
            database.execute("INSERT INTO records VALUES (?, ?)", row(count))
            database.execute("DELETE FROM records WHERE number = ?", [count - ROWS_MAX])
        count += 1
        report("acknowledged", count)
        time.sleep(0.02)


main()
