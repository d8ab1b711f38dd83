"""The parts of `log` about much data."""

import re
import shutil
import time
from collections.abc import Iterator

import log_load
from log_files import PATIENCE_S, do, settle, start
from log_load import MB
from log_plan import Plan
from testbed import PYTHON, Failure, Testbed, of_process, testbed

# What a small file takes on the disk, at least.
BLOCK_BYTES = 4096


def agent_mb(boards: Testbed) -> float:
    """The anonymous memory of the largest agent."""
    statuses = "".join(of_process(pid, "status") for board in boards.running for pid in boards.agents(board))
    return max(map(int, re.findall(r"^RssAnon:\s+(\d+) kB", statuses, re.MULTILINE)), default=0) * 1024 / MB


def one_volume(plan: Plan, size_mb: int, count: int) -> str:
    with testbed(plan.program, "volume", plan.preset) as boards:
        # After the takeover, the third board gets a copy, too.
        needed = 3 * max(size_mb * MB, count * BLOCK_BYTES)
        if shutil.disk_usage(boards.place).free < needed:
            raise Failure(f"this needs {needed // MB} MB of free space")
        boards.form()
        start(boards, plan.engine)
        samples, began = [0.0], time.monotonic()

        def sample() -> None:
            samples.append(agent_mb(boards))

        do(plan.engine, "library", size_mb, count, meanwhile=sample)
        active = boards.protected(plan.engine, plan.engine, PATIENCE_S)["active"]
        protected_s = time.monotonic() - began
        written = do(plan.engine, "checksum", meanwhile=sample)
        settle(boards, plan.engine)
        killed = boards.cut(active)
        do(plan.engine, "nothing")
        takeover_s = time.monotonic() - killed
        if do(plan.engine, "checksum", meanwhile=sample) != written:
            raise Failure("the files differ after the takeover")
        return f"written and protected after {protected_s:.0f} s; agents at most {max(samples):.0f} MB; takeover {takeover_s:.1f} s"


def volume(plan: Plan) -> Iterator[str]:
    for size_mb, count in plan.volumes:
        yield f"{size_mb} MB in {count} files: {one_volume(plan, size_mb, count)}"


def commit(plan: Plan) -> Iterator[str]:
    size_mb, count = (20, 10) if plan.is_quick else (1000, 100)
    for engine in plan.engines():
        keys = {"engine": engine, "commit": "standby"} | ({"fsync": "local"} if engine == "log" else {})
        with testbed(plan.program, "commit", plan.preset) as boards:
            boards.form()
            boards.run_service("commits", [PYTHON, log_load.__file__, "commits"], keys)
            do("commits", "clear")
            do("commits", "fill", size_mb)
            # This one carries the whole file.
            do("commits", "commits", 1)
            boards.protected("commits", "any")
            began = time.monotonic()
            slowest = do("commits", "commits", count)
            mean = (time.monotonic() - began) / count
            yield f"one page of {size_mb} MB, {engine}: the slowest of {count} takes {slowest:.2f} s, the mean {mean:.3f} s"
