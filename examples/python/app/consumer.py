"""Stores each reading once in SQLite, and publishes the newest temperature."""

import sqlite3
import sys
import time
from typing import TypedDict

from hedgerow_api import ERRORS, call, events

RETRY_SECONDS = 1


class Reading(TypedDict):
    at_us: int
    celsius: float


class Message(TypedDict):
    id: int
    value: Reading


def store(database: sqlite3.Connection, messages: list[Message]) -> None:
    """Returns after the commit. A reading may come twice, so its time is the key."""
    with database:
        rows = [message["value"] for message in messages]
        database.executemany("INSERT OR IGNORE INTO readings VALUES (:at_us, :celsius)", rows)


def consume(database: sqlite3.Connection) -> None:
    for name, batch in events("POST", "/v1/queues/readings/receive"):
        if name != "batch":
            continue

        # The order matters: after the acknowledgement, the database has the only copy.
        store(database, batch["messages"])
        call("POST", f"/v1/queues/readings/ack/{batch['receipt']}")

        (newest,) = database.execute("SELECT celsius FROM readings ORDER BY at_us DESC LIMIT 1").fetchone()
        call("POST", "/v1/topics/barn:temp?retain=true", newest)


def main() -> None:
    database = sqlite3.connect("/data/readings.db")
    database.execute("PRAGMA journal_mode = WAL")
    database.execute("PRAGMA synchronous = FULL")
    database.execute("CREATE TABLE IF NOT EXISTS readings (at_us INTEGER PRIMARY KEY, celsius REAL)")

    while True:
        try:
            consume(database)
        except ERRORS as error:
            print(f"the queue is not available: {error}", file=sys.stderr)
        time.sleep(RETRY_SECONDS)


if __name__ == "__main__":
    main()
