#!/opt/spark/bin/python3
"""Starts Spark on the mesh, counts the words of a file, and prints them in sorted order.

    examples/spark/wordcount.py book.txt > counts.txt

Run it on a board that can give orders. examples/spark/README.md says what each board needs.
"""

import argparse
import json
import os
import socket
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from operator import add
from pathlib import Path

from pyspark import AccumulatorParam, SparkConf, SparkContext  # type: ignore[import-not-found]

HERE = Path(__file__).parent
WORKERS_WAIT_S = 300
SETTINGS = {
    "spark.master": "spark://127.0.0.1:7077",
    "spark.app.name": "wordcount",
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
    # One executor runs on each worker that has this memory, and takes all its slots.
    "spark.executor.memory": "512m",
    "spark.executor.extraJavaOptions": "-XX:+UseSerialGC -XX:TieredStopAtLevel=1",
    # A board without power closes no connection. With Spark's defaults, a job waits for it for many minutes.
    "spark.network.timeout": "40s",
    "spark.network.timeoutInterval": "10s",
    "spark.shuffle.io.connectionCreationTimeout": "10s",
    "spark.shuffle.io.maxRetries": "1",
    # If the driver gives an executor up while the master is away, it waits for the tasks of that executor forever. So a task
    # that is far slower than the others gets a second attempt on another board.
    "spark.speculation": "true",
    "spark.speculation.quantile": "0",
    "spark.speculation.minTaskRuntime": "30s",
    "spark.speculation.efficiency.enabled": "false",
}


def connect(workers: int) -> SparkContext:
    """Makes this process the driver of an application, and waits for so many workers."""
    try:
        socket.create_connection(("127.0.0.1", 7077)).close()
    except OSError as error:
        sys.exit(f"cannot reach the master at 127.0.0.1:7077: {error}. Does `listen` of this board leave out loopback?")
    nodes = json.loads(subprocess.check_output(["hedgerow", "nodes", "-o", "json"]))
    # The workers call the driver. An address is /ip4/HOST/udp/PORT/…
    os.environ["SPARK_LOCAL_IP"] = next(it for it in nodes if it["me"])["addresses"][0].split("/")[2]
    os.environ["PYSPARK_DRIVER_PYTHON"] = sys.executable
    spark = SparkContext(conf=SparkConf().setAll(SETTINGS.items()))
    end = time.monotonic() + WORKERS_WAIT_S
    # The list has the driver, too.
    while (found := len(spark.statusTracker().getExecutorInfos()) - 1) < workers:
        if time.monotonic() > end:
            sys.exit(f"only {found} of {workers} workers take part: see `hedgerow logs spark-worker` on the others")
        time.sleep(0.5)
    return spark


def read_pieces(path: Path, piece_bytes: int) -> list[bytes]:
    """Each piece ends with a line, so no word is cut."""
    with open(path, "rb") as file:
        return list(iter(lambda: file.read(piece_bytes) + file.readline(), b""))


def count_words(spark: SparkContext, pieces: list[bytes]) -> tuple[list[tuple[bytes, int]], Counter[str]]:
    """The sorted words with their numbers, and how many pieces each board has counted."""

    # Spark sends local classes and functions to the workers, which do not have this file.
    class Sum(AccumulatorParam):  # type: ignore[misc]
        def zero(self, _: Counter[str]) -> Counter[str]:
            return Counter()

        def addInPlace(self, one: Counter[str], other: Counter[str]) -> Counter[str]:
            return one + other

    def count(piece: bytes) -> Iterator[tuple[bytes, int]]:
        yield from Counter(piece.split()).items()
        boards.add(Counter([os.environ["HEDGEROW_ADDRESS"]]))

    boards = spark.accumulator(Counter(), Sum())
    # Each task carries its piece, so the workers need no shared folder. The driver sends a lost piece again.
    counts = spark.parallelize(pieces, len(pieces) or 1).flatMap(count).reduceByKey(add, min(len(pieces), 8) or 1)
    with ThreadPoolExecutor() as threads:
        job, told = threads.submit(lambda: counts.sortByKey().collect()), 0
        while wait([job], timeout=0.2).not_done:
            if (done := boards.value.total()) != told:
                print(f"counted {done} of {len(pieces)} pieces", file=sys.stderr, flush=True)
                told = done
        return job.result(), boards.value


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file", type=Path, help="text; white space separates its words")
    parser.add_argument("--workers", type=int, default=1, help="begin when so many workers take part (default: 1)")
    parser.add_argument("--piece-kib", type=int, default=4096, help="the input of one task (default: 4096)")
    given = parser.parse_args()
    try:
        pieces = read_pieces(given.file, max(given.piece_kib, 1) << 10)
        # An unchanged file restarts nothing.
        for name in ("master.toml", "worker.toml"):
            subprocess.run(["hedgerow", "run", HERE / name], stdout=sys.stderr, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(str(error))
    with connect(given.workers) as spark:
        began = time.monotonic()
        words, boards = count_words(spark, pieces)
        seconds = time.monotonic() - began
    sys.stdout.buffer.writelines(b"%s %d\n" % it for it in words)
    print(f"{sum(n for _, n in words)} words, {len(words)} different ones, in {seconds:.0f} s", file=sys.stderr)
    print("pieces by board:", json.dumps(dict(sorted(boards.items()))), file=sys.stderr)


if __name__ == "__main__":
    main()
