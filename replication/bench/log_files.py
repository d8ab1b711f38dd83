"""The parts of `log` whose service is `log_load.py`."""

import contextlib
import json
import os
import random
import re
import select
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median

import log_load
from log_load import MB, PAGE
from log_plan import Plan, interleaved
from testbed import BOARDS, PYTHON, Failure, Testbed, of_process, testbed, until

# Enough for a copy of 10 GB on a slow disk.
PATIENCE_S = 1800
# A larger file gets only one takeover by default. A second one needs a whole copy on the third board.
REPEATED_MB_MAX = 2000


def begin(name: str, *job: str | int) -> socket.socket:
    """Gives a job to the service with this name, as soon as that one listens."""
    connection = socket.socket(socket.AF_UNIX)
    until(f"{name} listens", lambda: connection.connect_ex(f"\0{name}") == 0, PATIENCE_S, every_s=0.005)
    connection.sendall(json.dumps(job).encode() + b"\n")
    return connection


def do(name: str, *job: str | int, meanwhile: Callable[[], None] = lambda: None) -> float:
    end = time.monotonic() + PATIENCE_S
    with begin(name, *job) as connection:
        # At uneven times, so that samples do not keep step with the writes or the copies.
        while not select.select([connection], [], [], random.uniform(0.05, 0.3))[0]:
            if time.monotonic() > end:
                raise Failure(f"{name} does not finish {job}")
            meanwhile()
        if not (answer := connection.recv(100)):
            raise Failure(f"{name} has ended during {job}")
    return float(answer)


def start(boards: Testbed, engine: str) -> None:
    """Runs the load as a service that is named like its engine."""
    boards.run_service(engine, [PYTHON, log_load.__file__, engine], {"engine": engine})
    do(engine, "clear")
    boards.protected(engine, engine)


def plain_service(boards: Testbed, stack: contextlib.ExitStack) -> None:
    """Runs the load under the name `plain`, in a plain folder."""
    (boards.place / "plain/state").mkdir(parents=True)
    command = ["setpriv", "--pdeathsig", "KILL", PYTHON, log_load.__file__, "plain"]
    stack.callback(stack.enter_context(subprocess.Popen(command, cwd=boards.place / "plain")).kill)


def settle(boards: Testbed, engine: str, quiet_s: float = 2) -> None:
    """Waits until the boards have done the work that the last job has left."""

    def bytes_moved() -> int:
        counters = "".join(of_process(pid, "io") for board in boards.running for pid in boards.processes(board))
        return sum(map(int, re.findall(r"^[rw]char: (\d+)", counters, re.MULTILINE)))

    def is_quiet() -> bool:
        before = bytes_moved()
        time.sleep(quiet_s)
        return abs(bytes_moved() - before) < 200_000 * quiet_s

    def is_copied() -> bool:
        age_ms = boards.instance(engine).get("copy_age_ms")
        return age_ms is not None and age_ms / 1000 < time.monotonic() - began

    began = time.monotonic()
    until("the standby has all changes", is_copied, PATIENCE_S, every_s=0.5)
    until("the boards are quiet", is_quiet, PATIENCE_S, every_s=0)
    boards.protected(engine, engine, PATIENCE_S)


def files(plan: Plan) -> Iterator[str]:
    size_mib, count = (16, 500) if plan.is_quick else (512, 10_000)
    with testbed(plan.program, "files", plan.preset) as boards, contextlib.ExitStack() as stack:
        boards.form()
        for engine in plan.engines():
            start(boards, engine)
        plain_service(boards, stack)

        def rate(job: str, amount: int, preparation: tuple[str | int, ...], peer: str) -> float:
            do(peer, "clear")
            do(peer, *preparation)
            subprocess.run(["sync", "--file-system", boards.place], check=True)
            settle(boards, plan.engine if peer == "plain" else peer)
            if job == "cold_reads":
                # Below the mount of the service, the file has a second cache.
                for path in boards.place.glob("*/services/*/state/work/file"):
                    log_load.evict(str(path))
            result = do(peer, job, amount)
            if peer == "log" and (seen := boards.instance(peer)).get("fsync") != "protected":
                raise Failure(f"the service did not stay protected during {job}: {seen}")
            return result

        jobs: list[tuple[str, str, str, int, tuple[str | int, ...]]] = [
            ("cached files are opened and read", "files/s", "cached_reads", 5 * count, ("small_files", log_load.CACHED_FILES)),
            ("cold random reads of 4 KiB", "reads/s", "cold_reads", count // 10, ("fill", size_mib // 4)),
            (f"{size_mib} MiB and an fsync", "MB/s", "bulk", size_mib, ("nothing",)),
            (f"{count} files of 4 KiB", "files/s", "small_files", count, ("nothing",)),
        ]
        for what, unit, job, amount, preparation in jobs:
            rates = interleaved(what, [*plan.engines(), "plain"], plan.rounds or 5, partial(rate, job, amount, preparation))
            for engine in plan.engines():
                own, plain = rates[engine], rates["plain"]
                yield f"{what}: {engine} {own:.0f} {unit}, {own / plain:.2f} × the plain folder ({plain:.0f} {unit})"


def takeover_s(boards: Testbed, engine: str, size_mb: int) -> float:
    """From a power cut during five writes a second to the first answer of another board."""
    boards.power_on()
    settle(boards, engine)
    active = boards.protected(engine, engine)["active"]
    with begin(engine, "scatter", 1_000_000, 5, False):
        time.sleep(2 + random.random())
        killed = boards.cut(active)
    size = do(engine, "size")
    took = time.monotonic() - killed
    if size != size_mb * MB:
        raise Failure(f"after a takeover the file has {size:.0f} bytes")
    return took


def one_file(plan: Plan, engine: str, size_mb: int) -> tuple[str, float]:
    """What is seen while the service runs, and the median time of a takeover."""
    rounds = plan.rounds or (3 if size_mb <= REPEATED_MB_MAX else 1)
    # Each board with a role holds the file and a copy in its store. The log takes up to 1 GiB on each side.
    needed_mb = (2 if rounds == 1 else len(BOARDS)) * (2 * size_mb + min(size_mb, 1100))
    with testbed(plan.program, "large", plan.preset) as boards:
        if shutil.disk_usage(boards.place).free < needed_mb * MB:
            raise Failure(f"a file of {size_mb} MB needs {needed_mb} MB of free space")
        boards.form()
        start(boards, engine)
        began = time.monotonic()
        do(engine, "fill", size_mb)
        print(f"  {size_mb} MB, {engine}: written after {time.monotonic() - began:.0f} s", file=sys.stderr)
        settle(boards, engine)
        print(f"  {size_mb} MB, {engine}: copied after {time.monotonic() - began:.0f} s", file=sys.stderr)
        active, ages = boards.protected(engine, engine)["active"], []

        def note_age() -> None:
            age_ms = (boards.ask(active, "ps") or [{}])[0].get("copy_age_ms")
            ages.append(float("inf") if age_ms is None else age_ms / 1000)

        pause = do(engine, "scatter", 5 * (plan.seconds or 30), 5, False, meanwhile=note_age)
        seen = f"the copy is {median(ages):.2f} s old, at most {max(ages):.2f} s; longest pause {pause * 1000:.0f} ms"
        return seen, median(takeover_s(boards, engine, size_mb) for _ in range(rounds))


def large(plan: Plan) -> Iterator[str]:
    for engine in plan.engines():
        first = None
        for size_mb in plan.sizes_mb:
            seen, takeover = one_file(plan, engine, size_mb)
            beside = f", {takeover - first:+.2f} s beside {plan.sizes_mb[0]} MB" if first else ""
            first = first or takeover
            yield f"{size_mb} MB, {engine}: {seen}; takeover {takeover:.2f} s{beside}"


def disk_bytes(folder: Path) -> int:
    subprocess.run(["sync", "--file-system", folder], check=True)
    device = folder.stat().st_dev
    return int(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6]) * 512


def link_bytes() -> int:
    """All packets between the boards, with their headers and in both directions."""
    return int(of_process(os.getpid(), "net/dev").split("lo:")[1].split()[0])


def wear_of(plan: Plan, engine: str) -> dict[str, list[float]]:
    """For each job: the bytes on the disk of the active, on that of the standby, and on the link, for each byte written."""
    size_mb, seconds, results = 8 if plan.is_quick else 64, plan.seconds or 60, {}
    with testbed(plan.program, "wear", plan.preset) as boards:
        # The counter of such a disk has all that its board writes, with the journal, and nothing else.
        boards.give_disks("8G")
        boards.form()
        start(boards, engine)
        seen = boards.protected(engine, engine)

        def counters() -> list[int]:
            # The next state is a part of the cost.
            boards.order("b1", "checkpoint", engine)
            settle(boards, engine)
            return [disk_bytes(boards.place / seen["active"]), disk_bytes(boards.place / seen["standby"]), link_bytes()]

        jobs: list[tuple[str, int, tuple[str | int, ...]]] = [
            (f"a new file of {size_mb} MB", size_mb * MB, ("fill", size_mb)),
            ("500 scattered pages a second", 500 * seconds * PAGE, ("scatter", 500 * seconds, 500, False)),
            ("100 pages a second, each synced", 100 * seconds * PAGE, ("scatter", 100 * seconds, 100, True)),
        ]
        before = counters()
        for what, written, job in jobs:
            do(engine, *job)
            after = counters()
            results[what], before = [(new - old) / written for old, new in zip(before, after)], after
        if any(boards.instance(engine).get(role) != seen[role] for role in ("active", "standby")):
            raise Failure("the service has changed its boards")
    return results


def wear(plan: Plan) -> Iterator[str]:
    results = {engine: wear_of(plan, engine) for engine in plan.engines("folder")}
    for what in results[plan.engine]:
        for engine, of_engine in results.items():
            cells = [f"{place} {value:.2f}" for place, value in zip(("active", "standby", "link"), of_engine[what])]
            if engine != "folder" and "folder" in results:
                ratios = (own / max(folder, 1e-9) for own, folder in zip(of_engine[what], results["folder"][what]))
                cells = [f"{cell} ({ratio:.2f} × folder)" for cell, ratio in zip(cells, ratios)]
            yield f"{what}, {engine}: {', '.join(cells)}"


def memory(plan: Plan) -> Iterator[str]:
    with testbed(plan.program, "memory", plan.preset) as boards:
        boards.form()
        start(boards, "log")
        settle(boards, "log")
        if len(servers := boards.file_servers(boards.protected("log", "log")["active"])) != 1:
            raise Failure(f"the active has {len(servers)} file servers")

        def pss_mb(kind: str = "Pss") -> float:
            if not (found := re.search(rf"^{kind}: +(\d+) kB", of_process(servers[0], "smaps_rollup"), re.MULTILINE)):
                raise Failure("the file server has ended")
            return int(found[1]) * 1024 / MB

        # PSS divides the pages of the program among all its processes on this computer. The anonymous part is the server's own.
        yield f"idle: {pss_mb():.1f} MB (PSS), of which {pss_mb('Pss_Anon'):.1f} MB are anonymous"
        size_mib, count, pages = (16, 500, 200) if plan.is_quick else (512, 10_000, 10_000)
        do("log", "fill", 16)
        jobs: dict[str, tuple[str | int, ...]] = {
            "bulk writes": ("bulk", size_mib),
            "synced pages": ("scatter", pages, 1_000_000, True),
            f"{count} small files": ("small_files", count),
        }
        for what, job in jobs.items():
            samples: list[float] = []
            do("log", *job, meanwhile=lambda: samples.append(pss_mb()))
            yield f"{what}: at most {max([*samples, pss_mb()]):.1f} MB"
        settle(boards, "log", quiet_s=2 if plan.is_quick else 10)
        yield f"idle again, with these files: {pss_mb():.1f} MB, of which {pss_mb('Pss_Anon'):.1f} MB are anonymous"
