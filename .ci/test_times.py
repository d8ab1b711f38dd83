#!/usr/bin/env python3
"""Records the time of each test in the file $HEDGEROW_TEST_TIMES, and prints the slowest tests.

    test_times.py run PROGRAM ARGUMENT...    cargo's target runner
    test_times.py report

A row has wall seconds, processor seconds, the test program and the test, separated by tabs. cargo-nextest starts a process
for each test. `cargo test` runs all tests of a program in one process, so only the row `*` has its processor time.
"""

import contextlib
import ctypes
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from test_load import wait_for_free_processor

PR_SET_CHILD_SUBREAPER = 36
RESULT = re.compile(rb"^test (\S+) .*<([\d.]+)s>$")
WHOLE_PROGRAM = "*"


def record(wall: float, processor: str, program: str, test: str) -> None:
    with open(os.environ["HEDGEROW_TEST_TIMES"], "a", encoding="utf-8") as times:
        times.write(f"{wall:.2f}\t{processor}\t{program}\t{test}\n")


def record_pass(program: str, test: str) -> None:
    """Lets `.ci/full` continue after an interruption. A skipped test has not passed."""
    path = os.environ.get("HEDGEROW_PASSED_TESTS")
    if path and f"SKIPPED: {test}: " not in Path(os.environ["HEDGEROW_SKIP_LOG"]).read_text(encoding="utf-8"):
        with open(path, "a", encoding="utf-8") as passed:
            passed.write(f"{program}\t{test}\tok\n")


def run_one(command: list[str]) -> int:
    """Adopts the processes whose parents the test kills, so that their processor time counts."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    test = subprocess.Popen(command)
    while (ended := os.wait())[0] != test.pid:
        pass
    # The agents of the test end a moment after their launchers.
    time.sleep(0.1)
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    return os.waitstatus_to_exitcode(ended[1])


def run_all(command: list[str], program: str) -> int:
    """Rust's test runner prints times only with an unstable option."""
    env = os.environ | {"RUSTC_BOOTSTRAP": "1"}
    with subprocess.Popen([*command, "-Zunstable-options", "--report-time"], env=env, stdout=subprocess.PIPE) as tests:
        for line in tests.stdout or []:
            os.write(sys.stdout.fileno(), line)
            if result := RESULT.match(line):
                record(float(result[2]), "", program, result[1].decode())
    return tests.returncode


def run(command: list[str]) -> int:
    target = re.fullmatch(r"(.+)-[0-9a-f]{16}", Path(command[0]).name)
    # The program of a documentation test has no hash in its name.
    if not target or "--list" in command:
        os.execv(command[0], command)
    program = f"{os.environ['CARGO_PKG_NAME']}::{target[1]}"
    is_one_test = "NEXTEST" in os.environ
    if is_one_test:
        wait_for_free_processor()
    start = time.monotonic()
    if is_one_test:
        code, test = run_one(command), command[command.index("--exact") + 1]
        if code == 0:
            record_pass(program, test)
    else:
        code, test = run_all(command, program), WHOLE_PROGRAM
    used = os.times()
    record(time.monotonic() - start, f"{used.children_user + used.children_system:.2f}", program, test)
    return code if code >= 0 else 128 - code


def report() -> None:
    path = Path(os.environ["HEDGEROW_TEST_TIMES"])
    rows = [line.split("\t") for line in path.read_text(encoding="utf-8").splitlines()]
    tests = sorted((row for row in rows if row[3] != WHOLE_PROGRAM), key=lambda row: -float(row[0]))
    print(f"The slowest of {len(tests)} tests; {path} has all.\n  wall s    cpu s")
    for wall, processor, program, test in tests[:10]:
        print(f"{wall:>8} {processor:>8}  {program} {test}")


if __name__ == "__main__":
    if sys.argv[1:2] == ["run"]:
        sys.exit(run(sys.argv[2:]))
    elif sys.argv[1:] == ["report"]:
        report()
    else:
        sys.exit(__doc__)
