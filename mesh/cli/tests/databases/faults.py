"""The faults that `run --fault` puts before each power cut.

A round begins with a protected service. It brings a moment about, such as a takeover, lets one fault fall into it, and undoes
the fault. Then the service must become protected and write again without help, and nothing may be left of its former runs.
The writer itself notes lost writes, and former processes that run after its start.
"""

import contextlib
import os
import random
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from notes import Notes
from testbed import AGENT_ENDED, BOARDS, PATIENCE_S, Failure, Testbed, cgroups, is_alive, of_process, port_of, until

# The lease L and the grace t of each preset, in seconds.
TIMES = {"lan": (1.5, 0.3), "sd": (3.0, 0.5), "wan": (5.0, 1.0)}
KILLED, DISK_FAILED = 128 + signal.SIGKILL, 9


class Round:
    """`active` and `standby` are the boards that have these roles, or get them in the present moment."""

    def __init__(self, boards: Testbed, name: str, promise: str, notes: Notes, chance: random.Random) -> None:
        self.boards, self.name, self.promise, self.notes = boards, name, promise, notes
        # Its own, so that the timing of one round does not change the choices of the next.
        self.chance = random.Random(chance.random())
        self.lease_s, self.grace_s = TIMES[boards.preset]
        seen = boards.protected(name, promise)
        self.active: str = seen["active"]
        self.standby: str = seen["standby"]
        self.orders: list[subprocess.Popen[bytes]] = []
        self.at_end = contextlib.ExitStack()
        self.exit_codes = {KILLED}
        self.seen: list[str] = []

    def play(self, fault: str, moment: str, cut: Callable[[], None]) -> str:
        """Ends with `cut`, the power cut of the active. Returns what was seen."""
        logs = {log: log.stat().st_size for log in self.boards.place.glob("b?.log")}
        try:
            self.notes.await_writes()
            starts = len(self.notes.losses())
            self.boards.note(f"moment {moment}: {self.active} is active, {self.standby} is standby")
            MOMENTS[moment](self)
            self.boards.note(f"fault {fault}: {self.active} as active, {self.standby} as standby")
            FAULTS[fault](self)
            self.boards.note("the fault is over")
            self.recover()
            self.seen.append(f"{len(self.notes.losses()) - starts} starts")
            cut()
            for log, offset in logs.items():
                self.check_log(log, offset)
        except Failure as failure:
            raise Failure(f"{fault} at {moment}: {failure}") from failure
        finally:
            self.at_end.close()
            for order in self.orders:
                order.kill()
                order.wait()
        return f"{fault} at {moment}: {', '.join(self.seen)}"

    def recover(self) -> None:
        began = time.monotonic()
        self.boards.power_on()
        until("the order of this moment has ended", lambda: all(it.poll() is not None for it in self.orders), 2 * PATIENCE_S)
        self.notes.await_writes()
        active = self.boards.protected(self.name, self.promise)["active"]
        self.seen.append(f"protected {time.monotonic() - began:.1f} s later")
        (self.notes.folder / "disk-is-full").unlink(missing_ok=True)
        check_remains(self.boards, active)

    def check_log(self, log: Path, offset: int) -> None:
        text = log.read_bytes()[offset:].decode(errors="replace")
        if "panicked" in text:
            raise Failure(f"{log.name} tells of a panic")
        if codes := set(map(int, re.findall(rf"{AGENT_ENDED} (\d+)", text))) - self.exit_codes:
            raise Failure(f"the agent of {log.stem} has ended with {codes.pop()}")

    def pause(self, least_s: float, most_s: float) -> None:
        """Short pauses are likelier: the steps of a start or a capture take milliseconds."""
        time.sleep(least_s + (most_s - least_s) * self.chance.random() ** 2)

    def outage_s(self) -> float:
        """Some faults end before anybody notices, and others outlast all time limits."""
        return self.chance.choice([0.1, 1, 2, 4]) * (self.lease_s + self.grace_s) * self.chance.uniform(0.7, 1.3)

    def order(self, *words: str) -> None:
        """Gives an order on the third board, which has no fault. The order may fail, but it must end."""
        third = self.third()
        until(f"{third} knows the active", lambda: self.boards.seen_by(third, self.name).get("active") == self.active)
        command = [str(self.boards.program), "--home", str(self.boards.place / third), *words]
        with open(self.boards.place / "orders.log", "a") as log:
            self.orders.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=log))

    def third(self) -> str:
        return next(board for board in BOARDS if board not in (self.active, self.standby))

    def at_steady(self) -> None:
        self.pause(0, 2)

    def at_start(self) -> None:
        old = self.boards.file_servers(self.active)
        self.order("restart", self.name)
        until("the file server has ended", lambda: not any(map(is_alive, old)), every_s=0.002)
        self.pause(0, 0.6)

    def at_capture(self) -> None:
        self.order("export", self.name, "-")
        self.pause(0.02, 0.4)

    def at_move(self) -> None:
        self.order("failover", self.name)
        self.pause(0.02, 1)
        if self.chance.random() < 0.5:
            self.active, self.standby = self.standby, self.active

    def at_takeover(self) -> None:
        self.boards.cut(self.active)
        self.active, self.standby = self.standby, self.third()
        self.pause(self.lease_s, self.lease_s + self.grace_s + 2)

    def kill_files(self) -> None:
        # During a move or a takeover, the next server that appears.
        def servers() -> list[int]:
            return [pid for board in self.boards.running for pid in self.boards.file_servers(board)]

        kill(until("a file server runs", servers, every_s=0.002))

    def kill_agent(self, board: str) -> None:
        self.boards.hold(board).touch()
        kill(self.boards.agents(board))
        self.last(self.outage_s())
        self.boards.hold(board).unlink()

    def cut_standby(self) -> None:
        self.boards.cut(self.standby)
        self.last(self.outage_s())

    def stall(self, board: str) -> None:
        """Each write to the disk of the board waits. Reads go on."""
        disk = self.boards.place / board
        try:
            subprocess.run(["fsfreeze", "--freeze", disk], check=True)
            self.last(self.outage_s())
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", disk], check=False)

    def fill(self, board: str) -> None:
        # A board that cannot write its journal stops, as the manual says.
        self.exit_codes.add(DISK_FAILED)
        (self.notes.folder / "disk-is-full").touch()
        filler = self.boards.place / board / "filler"
        with open(filler, "wb") as file:

            def take_all() -> None:
                for step in (1 << 26, 1 << 20, 1 << 12):
                    with contextlib.suppress(OSError):
                        while True:
                            os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)

            # Again and again, since the board makes room.
            self.last(self.lease_s + self.outage_s(), take_all)
        filler.unlink()

    def cut_off(self) -> None:
        """The active loses its network for more than a lease."""
        self.boards.power_on()
        rules = "".join(f"udp {end} {port_of(self.active)} drop; " for end in ("sport", "dport"))
        tool("nft", f"table inet fault {{ chain input {{ type filter hook input priority 0; {rules}}}; }}")
        began, lived_s = time.monotonic(), 0.0
        while (passed_s := time.monotonic() - began) < self.lease_s + self.grace_s:
            lived_s = passed_s if writers(self.boards, self.active) else lived_s
            time.sleep(0.02)
        if lived_s > self.lease_s or writers(self.boards, self.active):
            raise Failure(f"the service has outlived its lease on {self.active}")
        self.seen.append(f"stopped after {lived_s:.1f} s")
        self.last(self.outage_s())
        tool("nft", "delete table inet fault")

    def slow_link(self) -> None:
        """All boards share 5 Mbit/s, with a queue of 0.2 s. It stays so until the power cut is over."""
        tool("tc", *"qdisc add dev lo root handle 1: htb default 1".split())
        self.at_end.callback(tool, "tc", *"qdisc del dev lo root".split())
        tool("tc", *"class add dev lo parent 1: classid 1:1 htb rate 5mbit quantum 1500".split())
        tool("tc", *"qdisc add dev lo parent 1:1 bfifo limit 125000".split())
        self.boards.power_on()
        self.last(4 * (self.lease_s + self.grace_s))

    def last(self, seconds: float, meanwhile: Callable[[], None] = lambda: None) -> None:
        """Lets a fault last, and notes how the writer fares."""
        began = changed = time.monotonic()
        before = known = self.notes.acknowledged()
        longest = 0.0
        while (now := time.monotonic()) < began + seconds:
            meanwhile()
            longest = max(longest, now - changed)
            if (number := self.notes.acknowledged()) != known:
                known, changed = number, now
            time.sleep(0.05)
        self.seen.append(f"{known - before} writes in {seconds:.1f} s, longest pause {longest:.1f} s")


MOMENTS: dict[str, Callable[[Round], None]] = {
    "steady": Round.at_steady,
    "start": Round.at_start,
    "capture": Round.at_capture,
    "move": Round.at_move,
    "takeover": Round.at_takeover,
}
FAULTS: dict[str, Callable[[Round], None]] = {
    "kill-files": Round.kill_files,
    "kill-active": lambda it: it.kill_agent(it.active),
    "kill-standby": lambda it: it.kill_agent(it.standby),
    "cut-standby": Round.cut_standby,
    "stall-active": lambda it: it.stall(it.active),
    "stall-standby": lambda it: it.stall(it.standby),
    "full-active": lambda it: it.fill(it.active),
    "full-standby": lambda it: it.fill(it.standby),
    "cut-off": Round.cut_off,
    "slow-link": Round.slow_link,
}


def schedule(faults: list[str], moments: list[str], chance: random.Random) -> Iterator[tuple[str, str]]:
    """Each fault comes once before any comes twice, and so does each pair of a fault and a moment."""
    while True:
        moments_of = {fault: chance.sample(moments, len(moments)) for fault in faults}
        for turn in range(len(moments)):
            for fault in chance.sample(faults, len(faults)):
                yield fault, moments_of[fault][turn]


def check_remains(boards: Testbed, active: str | None) -> None:
    """Only the active may have more than its agent: the service, one file server and one mount."""

    def remains(board: str) -> list[str]:
        servers, mounts = boards.file_servers(board), boards.mounts(board)
        if board == active:
            return [] if len(servers) <= 1 and len(mounts) == len(servers) else [f"file servers {servers}", *mounts]
        others = set(boards.processes(board)[1:]) - set(boards.agents(board))
        return [f"{pid} {of_process(pid, 'comm').strip()}" for pid in others] + mounts

    for board in BOARDS:
        try:
            until("nothing is left", lambda: not remains(board), patience_s=20)
        except Failure:
            raise Failure(f"left on {board}: {', '.join(remains(board))}") from None


def writers(boards: Testbed, board: str) -> list[int]:
    """The writers that are not frozen."""
    return [pid for pid in boards.processes(board) if "/writer.py\0" in of_process(pid, "cmdline") and not is_frozen(pid)]


def is_frozen(pid: int) -> bool:
    for group in (above for own in cgroups(pid) for above in (own, *own.parents)):
        with contextlib.suppress(OSError):
            if (group / "cgroup.freeze").read_text() == "1\n":
                return True
    return False


def kill(processes: list[int]) -> None:
    for pid in processes:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def tool(*command: str) -> None:
    ended = subprocess.run(command, capture_output=True, text=True)
    if ended.returncode:
        raise Failure(f"`{' '.join(command)}` failed: {ended.stderr}")
