"""The part of `run` for unmodified databases: they sync their files, and never call Hedgerow's `commit`.

Each start compares the database with all that was acknowledged before, and runs the database's own check (see `writer.py`).
"""

import io
import json
import platform
import random
import shutil
import signal
import sys
import tarfile
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from multiprocessing import get_context
from pathlib import Path

import writer
from faults import Round, check_remains, schedule
from notes import Notes
from testbed import PYTHON, Failure, Testbed, isolate, testbed, until


@dataclass(frozen=True)
class Plan:
    program: Path
    engine: str | None
    cuts: int
    seed: int
    preset: str
    fsync: str | None
    is_compose: bool
    must_lose: bool
    faults: list[str]
    moments: list[str]

    @property
    def promise(self) -> str:
        """The engine whose promise `ps` must show. With `local`, a ready standby is all that there is to wait for."""
        return "folder" if self.fsync == "local" else self.engine or "log"


def write_image(path: Path) -> None:
    """An archive like that of `docker save`. The image has no programs: it gets /usr of this computer."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=False) as tar:
        for name in ("usr", "etc", "tmp", "bin", "sbin", "lib", "lib64", "etc/passwd", "etc/group", "etc/ld.so.cache"):
            if Path("/", name).exists():
                tar.add(f"/{name}", name, recursive=False)
    machine = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), "arm")
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{sha256(layer.getvalue()).hexdigest()}"]}
    config = {"architecture": machine, "os": "linux", "config": {"Env": ["PATH=/usr/sbin:/usr/bin"]}, "rootfs": rootfs}
    manifest = [{"Config": "config.json", "RepoTags": ["writer:latest"], "Layers": ["layer.tar"]}]
    files = {
        "layer.tar": layer.getvalue(),
        "config.json": json.dumps(config).encode(),
        "manifest.json": json.dumps(manifest).encode(),
    }
    with tarfile.open(path, "w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))


def order_service(boards: Testbed, plan: Plan, name: str, notes: Path) -> None:
    # Other users may be unable to read the repository.
    script = shutil.copy(writer.__file__, notes)
    replicate = {key: value for key, value in (("engine", plan.engine), ("fsync", plan.fsync)) if value}
    if plan.is_compose:
        project = boards.place / "project"
        project.mkdir()
        write_image(project / "image.tar")
        container = {
            "image": "./image.tar",
            "command": [PYTHON, "/notes/writer.py", name, "/data", "/notes"],
            # The boards share one network namespace, so they cannot each have a bridge.
            "network_mode": "host",
            "volumes": ["data:/data", "/usr:/usr:ro", f"{notes}:/notes"],
        }
        compose = {"name": name, "services": {"writer": container}, "volumes": {"data": {}}}
        compose |= {"x-hedgerow": {"replicate": replicate}} if replicate else {}
        (project / "compose.yaml").write_text(json.dumps(compose, indent=2))
        boards.order("b1", "run", project / "compose.yaml", "--local", "/usr", "--local", notes)
    else:
        boards.run_service(name, [PYTHON, str(script), name, "state", str(notes)], replicate, writer.USERS.get(name))


def cut_once(boards: Testbed, plan: Plan, name: str, notes: Notes, delay_s: float) -> None:
    boards.protected(name, plan.promise)
    notes.await_writes()
    time.sleep(delay_s)
    active = boards.protected(name, plan.promise)["active"]
    boards.note(f"power cut of {active}")
    boards.cut(active)
    starts = len(notes.losses())
    # The dead board stays off until then, so that its disk cannot help.
    until(f"another board carries on for {active}", lambda: len(notes.losses()) > starts)
    boards.up(active)


def try_database(plan: Plan, name: str) -> bool:
    """Whether the result is the expected one."""
    title = f"{name}, {plan.engine or 'default engine'}"
    chance = random.Random(f"{plan.seed} {name}")
    # Ends like Ctrl-C, so that no disk stays frozen.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        isolate()
        with testbed(plan.program, name, plan.preset) as boards:
            notes = Notes(boards.place / "notes")
            if any(fault.startswith(("stall", "full")) for fault in plan.faults):
                boards.give_disks("2G")
            boards.form()
            order_service(boards, plan, name, notes.folder)
            until("the database has started", notes.losses)
            faults = schedule(plan.faults, plan.moments, chance)
            for cut in range(1, plan.cuts + 1):
                began, starts, seen = time.monotonic(), len(notes.losses()), ""
                cut_power = partial(cut_once, boards, plan, name, notes, delay_s=2 * chance.random())
                if plan.faults:
                    seen = Round(boards, name, plan.promise, notes, chance).play(*next(faults), cut_power) + "; "
                else:
                    cut_power()
                took, lost = time.monotonic() - began, sum(notes.losses()[starts:])
                print(f"{title}: {seen}cut {cut} took {took:.1f} s, {lost} lost", file=sys.stderr)
            if plan.faults:
                boards.order(boards.protected(name, plan.promise)["active"], "stop", name)
                check_remains(boards, active=None)
            losses = notes.losses()
            lost, writes = sum(losses), notes.acknowledged() + sum(losses)
            if not plan.faults and (unasked := len(losses) - plan.cuts - 1):
                print(f"{title}: {unasked} further starts without a power cut", file=sys.stderr)
            done = f"{plan.cuts} faults and power cuts" if plan.faults else f"{plan.cuts} power cuts"
            print(f"{title}: {done}, {writes} writes acknowledged, {lost} lost", flush=True)
            if bool(lost) != plan.must_lose:
                raise Failure(f"lost at each start: {losses}" if lost else "writes had to be lost, and none was")
    except Failure as failure:
        print(f"{title}: FAILED: {failure}", file=sys.stderr)
        return False
    return True


def try_databases(plan: Plan, names: list[str], jobs: int) -> int:
    """Returns the exit code."""
    if unknown := [name for name in names if name not in writer.DATABASES]:
        sys.exit(f"{unknown[0]} is none of {', '.join(writer.DATABASES)}")
    with ProcessPoolExecutor(jobs, get_context("fork")) as pool:
        results = list(pool.map(try_database, [plan] * len(names), names))
    return 0 if all(results) else 1
