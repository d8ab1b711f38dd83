"""Sends a temperature five times a second, and prints each reading that the board has stored."""

import json
import random
import sys
import time

from hedgerow_api import ERRORS, call

INTERVAL_SECONDS = 0.2
RETRY_SECONDS = 1


def measure() -> dict[str, float]:
    """Stands for a real thermometer. The time in microseconds identifies the reading."""
    return {"at_us": time.time_ns() // 1000, "celsius": round(random.gauss(21, 0.5), 2)}


def send(reading: dict[str, float]) -> None:
    """Returns when the reading is on the disk of this board. After an error, it may be sent twice."""
    while True:
        try:
            call("POST", "/v1/queues/readings", reading)
        except ERRORS as error:
            print(f"the reading waits: {error}", file=sys.stderr)
            time.sleep(RETRY_SECONDS)
        else:
            return


def main() -> None:
    while True:
        reading = measure()
        send(reading)
        print(json.dumps(reading), flush=True)
        time.sleep(INTERVAL_SECONDS)


if __name__ == "__main__":
    main()
