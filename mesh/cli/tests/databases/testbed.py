"""Three boards on this computer, whose power can be cut. Needs root, util-linux and iproute2.

Each board has process, mount and IPC namespaces of its own. So a power cut leaves no process, mount or shared memory.
"""

import contextlib
import ctypes
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")
Boards = TypeVar("Boards", bound="Testbed")
BOARDS = ("b1", "b2", "b3")
CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
PATIENCE_S = 120
# Debian's modules belong to this Python, and every user and container can run it.
PYTHON = "/usr/bin/python3"
FILE_SERVER = "hedgerow-files"
AGENT_ENDED = "--- the agent has ended with"
# The first process of a board. It collects the processes that lost their parent, and starts the agent again as systemd does.
# A killed agent stays away while the file $0 exists.
INIT = f"""
mount -t tmpfs shm /dev/shm
while :; do
    "$@"
    code=$?
    echo "{AGENT_ENDED} $code"
    [ $code = 137 ] || sleep 1
    while [ -e "$0" ]; do sleep 0.05; done
done
"""


class Failure(Exception):
    """Something that must hold did not."""


def isolate() -> None:
    """Gives this process a network and mounts of its own. Runs side by side then cannot meet."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET):
        raise Failure(f"cannot make namespaces, which needs root: {os.strerror(ctypes.get_errno())}")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def until(what: str, condition: Callable[[], T | None], patience_s: float = PATIENCE_S, every_s: float = 0.2) -> T:
    end = time.monotonic() + patience_s
    while not (found := condition()):
        if time.monotonic() > end:
            raise Failure(f"after {patience_s:.0f} s still not true: {what}")
        time.sleep(every_s)
    return found


def of_process(pid: int, name: str) -> str:
    """A file below /proc/PID. Empty if the process is gone."""
    try:
        return Path(f"/proc/{pid}/{name}").read_text(errors="replace")
    except OSError:
        return ""


def descendants(pid: int) -> list[int]:
    found = []
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            for child in map(int, of_process(pid, f"task/{thread}/children").split()):
                found += [child, *descendants(child)]
    return found


def is_alive(pid: int) -> bool:
    return of_process(pid, "stat").rpartition(") ")[2][:1] not in ("", "Z")


def port_of(board: str) -> int:
    return 21001 + BOARDS.index(board)


def cgroups(pid: int) -> set[Path]:
    """The folders of the cgroups of a process."""
    root = Path("/sys/fs/cgroup")
    second_version = "unified" if (root / "unified").exists() else ""
    entries = (line.split(":", 2) for line in of_process(pid, "cgroup").splitlines())
    return {root / (kind.removeprefix("name=") or second_version) / path[1:] for _, kind, path in entries}


class Testbed:
    def __init__(self, program: Path, place: Path, preset: str) -> None:
        self.program, self.place, self.preset = program, place, preset
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.groups: set[Path] = set()

    def enter(self, board: str) -> list[str]:
        """The words that put a command into the network of a board. Here, all boards share one."""
        return []

    def host(self, board: str) -> str:
        return "127.0.0.1"

    def command(self, board: str, *words: str | Path, given: str = "") -> subprocess.CompletedProcess[str]:
        command = [*self.enter(board), self.program, "--home", self.place / board, *words]
        return subprocess.run(command, input=given, capture_output=True, text=True, timeout=PATIENCE_S)

    def order(self, board: str, *words: str | Path, given: str = "") -> str:
        """A command that must succeed."""
        ended = self.command(board, *words, given=given)
        if ended.returncode:
            raise Failure(f"`{words[0]}` failed on {board}: {ended.stdout}{ended.stderr}")
        return ended.stdout

    def ask(self, board: str, *words: str) -> Any:
        """None if the board does not answer."""
        ended = self.command(board, *words, "-o", "json")
        return None if ended.returncode else json.loads(ended.stdout)

    def give_disks(self, size: str, *folders: str) -> None:
        """An ext4 on a loop device for each board, and for these further folders. Call it before `form`."""
        for board in (*BOARDS, *folders):
            image = self.place / f"{board}.disk"
            options = ["-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0"]
            subprocess.run(["mkfs.ext4", *options, image, size], check=True, stdout=subprocess.DEVNULL)
            subprocess.run(["mount", "--mkdir", "-o", "loop", image, self.place / board], check=True)
            (self.place / board / "lost+found").rmdir()

    def form(self, count: int = len(BOARDS)) -> None:
        self.order("b1", "init", "home")
        self.up("b1")
        until("the first board runs", lambda: self.ask("b1", "status"))
        for board in BOARDS[1:count]:
            ticket = json.loads(self.order("b1", "ticket", "new", "-o", "json"))["ticket"]
            self.order(board, "join", "-", given=ticket)
            # Any board can then give orders.
            for name in ("operator.key", "operator.credential"):
                shutil.copy(self.place / "b1" / name, self.place / board)
            self.up(board)
        until("all boards see each other", lambda: (self.ask("b1", "status") or {}).get("up") == count)

    def run_service(
        self, name: str, command: list[str], replicate: dict[str, str], user: str | None = None, more: dict[str, int] | None = None
    ) -> None:
        """Orders a process whose state is the folder `state`."""
        keys = {"name": name, "command": command, "state": "state"} | ({"user": user} if user else {}) | (more or {})
        keys |= {f"replicate.{key}": value for key, value in replicate.items()}
        self.order("b1", "run", "-", given="".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()))

    def up(self, board: str) -> None:
        listen = f"/ip4/{self.host(board)}/udp/{port_of(board)}/quic-v1"
        agent = [str(self.program), "--home", str(self.place / board), "up", "--name", board, "--no-mdns"]
        agent += ["--preset", self.preset, "--listen", listen]
        self.boot(board, "sh", "-c", INIT, str(self.hold(board)), *agent)

    def boot(self, board: str, *first: str) -> None:
        """Switches a board on, with this first process. Its input stays open and empty."""
        unshare = "setpriv --pdeathsig KILL unshare --pid --ipc --mount --fork --kill-child --mount-proc".split()
        with open(self.place / f"{board}.log", "a") as log:
            print("--- power on", file=log, flush=True)
            command = [*self.enter(board), *unshare, *first]
            self.running[board] = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=log, stderr=log, start_new_session=True
            )

    def power_on(self) -> None:
        """Starts the boards that are off."""
        for board in BOARDS:
            if board not in self.running:
                self.up(board)

    def processes(self, board: str) -> list[int]:
        return descendants(self.running[board].pid)

    def hold(self, board: str) -> Path:
        """While this file exists, an agent that has ended is not started again."""
        return self.place / f"{board}.hold"

    def agents(self, board: str) -> list[int]:
        start = f"{self.program}\0--home\0"
        return [pid for pid in self.processes(board) if of_process(pid, "cmdline").startswith(start)]

    def file_servers(self, board: str) -> list[int]:
        return [pid for pid in self.processes(board) if of_process(pid, "comm").strip() == FILE_SERVER and is_alive(pid)]

    def mounts(self, board: str) -> list[str]:
        """Where the board has mounts of file servers, alive or dead."""
        lines = of_process(self.processes(board)[0], "mountinfo").splitlines()
        return [line.split()[4] for line in lines if " - fuse" in line and str(self.place) in line]

    def note(self, text: str) -> None:
        """Writes a line into the logs of all boards."""
        for board in BOARDS:
            with open(self.place / f"{board}.log", "a") as log:
                print(f"--- {datetime.now(UTC):%T.%f} {text}", file=log)

    def cut(self, board: str) -> float:
        """Kills all processes of a board at once, and waits for their end. Returns the time of the kill."""
        processes = self.processes(board)
        groups = {it for pid in processes for it in cgroups(pid) if "hedgerow" in str(it)} - cgroups(os.getpid())
        self.groups |= groups
        unshare = self.running.pop(board)
        killed = time.monotonic()
        os.killpg(unshare.pid, signal.SIGKILL)
        unshare.wait()

        def is_dead() -> bool:
            # With cgroup v1, a frozen process dies only when it is thawed.
            for group in groups:
                with contextlib.suppress(OSError), open(group / "freezer.state", "r+") as state:
                    state.write("THAWED")
            # The first process of a namespace ends last.
            return not any(map(is_alive, processes[:1]))

        time.sleep(0.02)
        until(f"all processes of {board} have ended", is_dead, every_s=0.02)
        return killed

    def seen_by(self, board: str, name: str) -> dict[str, Any]:
        return next((it for it in self.ask(board, "ps") or [] if it["instance"] == name), {})

    def instance(self, name: str) -> dict[str, Any]:
        """The service as its own board sees it. Empty while no living board runs it."""
        for board in self.running:
            if active := self.seen_by(board, name).get("active"):
                seen = self.seen_by(active, name) if active in self.running else {}
                if seen.get("active") == active:
                    return seen
        return {}

    def protected(self, name: str, engine: str, patience_s: float = PATIENCE_S) -> dict[str, Any]:
        """Waits until the standby could take over, and the write log promises to lose nothing."""

        def look() -> dict[str, Any] | None:
            seen = self.instance(name)
            is_ready = seen.get("state") == "running" and seen["ready"] and seen["standby"] in self.running
            if is_ready and engine == "log" and not seen.get("fsync"):
                raise Failure(f"{name} has no write log")
            return seen if is_ready and (engine != "log" or seen.get("fsync") == "protected") else None

        return until(f"{name} is protected", look, patience_s, every_s=0.3)

    def describe(self) -> None:
        """Writes down what only living boards can tell."""
        with open(self.place / "last-words.txt", "w") as file, contextlib.suppress(subprocess.TimeoutExpired):
            for board in self.running:
                print(f"--- {board}\n{self.command(board, 'ps', '-o', 'json').stdout}", file=file)
                for seen in self.ask(board, "ps") or []:
                    print(self.command(board, "why", seen["instance"]).stdout, file=file)
                    print(self.command(board, "logs", seen["instance"]).stdout[-4000:], file=file)

    def end(self) -> None:
        for board in list(self.running):
            self.cut(board)
        for group in sorted(self.groups, reverse=True):
            for folder in (it for it in (group, *group.parents) if "hedgerow" in str(it)):
                with contextlib.suppress(OSError):
                    folder.rmdir()


def testbed(program: Path, name: str, preset: str) -> contextlib.AbstractContextManager[Testbed]:
    return temporary(name, lambda place: Testbed(program, place, preset))


@contextlib.contextmanager
def temporary(name: str, make: Callable[[Path], Boards]) -> Iterator[Boards]:
    """Boards that are not formed yet, in a temporary folder. The folder stays after a failure."""
    place = Path(tempfile.mkdtemp(prefix=f"hedgerow-{name}-"))
    place.chmod(0o755)
    boards, has_failed = make(place), False
    try:
        yield boards
    except Exception as error:
        has_failed = True
        boards.describe()
        raise Failure(f"{error}\nThe boards, their logs and last-words.txt are in {place}") from error
    finally:
        boards.end()
        if not has_failed:
            for disk in filter(os.path.ismount, place.iterdir()):
                subprocess.run(["umount", "--lazy", disk], check=True)
            shutil.rmtree(place, ignore_errors=True)
