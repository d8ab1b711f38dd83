#!/usr/bin/env python3
"""Selects system tests for cargo-nextest.

    test_lists.py gate         checks the budget of gate-tests.txt, and prints a filter for its tests
    test_lists.py compare      after their run: checks that each of them exists, and compares their times with the list
    test_lists.py remaining    prints a filter for the tests that are not in the file $HEDGEROW_PASSED_TESTS
"""

import os
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

GATE_LIST = Path(__file__).with_name("gate-tests.txt")
GATE_PROCESSOR_SECONDS_MAX = 330


class Test(NamedTuple):
    program: str
    name: str


def filter_for(tests: Iterable[Test]) -> str:
    return " | ".join(f"(binary_id(={test.program}) & test(={test.name}))" for test in tests) or "none()"


def gate_tests() -> dict[Test, int]:
    """Returns the tests of the gate with their listed processor seconds."""
    tests = {}
    for number, line in enumerate(GATE_LIST.read_text(encoding="utf-8-sig").splitlines(), start=1):
        entry = line.partition("#")[0].strip()
        if fields := re.fullmatch(r"([1-9]\d*)\s+([\w-]+)\s+([\w:]+)", entry):
            tests[Test(f"{fields[2]}::system", fields[3])] = int(fields[1])
        elif entry:
            sys.exit(f".ci/{GATE_LIST.name}:{number}: write `SECONDS PACKAGE TEST`, with whole seconds from 1 on")
    return tests


def gate() -> None:
    tests = gate_tests()
    seconds = sum(tests.values())
    if seconds > GATE_PROCESSOR_SECONDS_MAX:
        sys.exit(
            f"the tests in .ci/{GATE_LIST.name} need {seconds} processor seconds, and the budget is "
            f"{GATE_PROCESSOR_SECONDS_MAX}. Remove an entry: .ci/full still runs its test."
        )
    print(filter_for(tests))


def compare() -> None:
    listed = gate_tests()
    rows = (line.split("\t") for line in Path(os.environ["HEDGEROW_TEST_TIMES"]).read_text(encoding="utf-8").splitlines())
    measured = {Test(program, name): float(seconds) for _, seconds, program, name in rows if Test(program, name) in listed}

    # cargo-nextest accepts a name that matches nothing, so a renamed test would leave the gate unnoticed.
    if missing := [test.name for test in listed if test not in measured]:
        sys.exit(f"these tests did not run; correct their names in .ci/{GATE_LIST.name}:\n" + "\n".join(missing))

    # The time depends on the computer, so a difference is no failure.
    print(f"{len(listed)} tests used {sum(measured.values()):.0f} processor seconds; the list says {sum(listed.values())}.")
    for test, seconds in measured.items():
        if seconds > 2 * listed[test]:
            print(f"{test.name} used {seconds:.0f} processor seconds; the list says {listed[test]}.")


def remaining() -> None:
    path = Path(os.environ["HEDGEROW_PASSED_TESTS"])
    lines = path.read_text(encoding="utf-8").splitlines() if path.exists() else []
    # A crash may leave a partial line. Its test runs again.
    passed = {Test(*fields.groups()) for line in lines if (fields := re.fullmatch(r"([\w:-]+)\t([\w:]+)\tok", line))}

    print(f"{len(passed)} tests have already passed with these inputs; to run them again, remove {path}", file=sys.stderr)
    print(f"not ({filter_for(sorted(passed))})")


if __name__ == "__main__":
    commands = {"gate": gate, "compare": compare, "remaining": remaining}
    if len(sys.argv) != 2 or sys.argv[1] not in commands:
        sys.exit(__doc__)
    commands[sys.argv[1]]()
