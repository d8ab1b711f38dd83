"""Does what a page tells its reader to do, and compares the output. `run` starts this file."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from pathlib import Path

import images
import pages
from boards import Board, Ended, Lan, control_groups, until
from pages import Action, Command, Failure, File

ROOT = Path(__file__).resolve().parents[4]
PAGES = ("README.md", "docs/start/tutorial.md")

# The only commands that are not run, with the reason.
NOT_RUN = {
    "cargo run -- demo": "the tests of the demo run it",
    "cargo test --workspace": "this test is a part of it",
    "cargo netsim run active-crash": "the tests of the simulator run each scenario",
    "sudo sh release-files/install.sh release-files": "each board starts the agent of PROGRAM; mesh/cli/package/try installs",
}
# The pages tell the reader to repeat these commands until the output is as shown. All others run once.
REPEATED = re.compile(r"sudo hedgerow (ps|ps garden|status)")
# The exit code of a failed order. A wrong command line and a wrong file have other codes.
FAILED = 1


class Reader:
    def __init__(self, lan: Lan) -> None:
        self.lan = lan
        self.first = lan.boards[pages.BOARDS[0]]
        self.ticket = ""
        self.unplugged: Board | None = None

    def active(self) -> Board:
        return self.lan.boards[json.loads(self.first.type("hedgerow ps -o json").output)[0]["active"]]

    def save(self, file: File) -> None:
        print(f"(saves {file.name})")
        if self.first.type(f"printf %s {shlex.quote(file.text)} >{file.name}").code != 0:
            raise Failure(f"cannot write {file.name}")

    def act(self, action: Action) -> None:
        if action.text == "unplug the active board":
            self.unplugged = self.active()
            if self.unplugged.type("findmnt --types fuse.hedgerow").code != 0:
                raise Failure(f"{self.unplugged.name} has not mounted the file server of the write log")
            self.unplugged.unplug()
        elif action.text == "plug it in" and self.unplugged:
            self.unplugged.plug_in()
        else:
            raise Failure(f"unknown action: {action.text}")
        print(f"({action.text}: {self.unplugged.name})")

    def run(self, command: Command) -> None:
        print(f"{command.board or ''}$ {command.text}")
        bare = command.text.partition("  #")[0].strip()
        if bare in NOT_RUN:
            print(f"    NOT RUN: {NOT_RUN[bare]}")
            return
        if not command.board:
            raise Failure("this command is neither for a board nor in NOT_RUN")
        if command.note == pages.IF_FIRST_IS_ACTIVE and self.active() is not self.first:
            print(f"    NOT NEEDED: {command.note}")
            return
        board, start = self.lan.boards[command.board], time.monotonic()
        ended = Ended(0, "")

        def is_done() -> bool:
            nonlocal ended
            ended = board.type(command.text, self.ticket if bare.endswith("join -") else "")
            return not REPEATED.fullmatch(bare) or self.fault(command, ended) is None

        try:
            until("the output is as the page shows it", is_done)
        finally:
            print(textwrap.indent(f"{ended.output.rstrip()}\n({time.monotonic() - start:.1f} s)".lstrip("\n"), "    "))
        if fault := self.fault(command, ended):
            raise Failure(fault)
        if ticket := re.search(r"hedgerow join hedge1\S+", ended.output):
            self.ticket = f"{ticket[0]}\n"

    def fault(self, command: Command, ended: Ended) -> str | None:
        if ended.code != (FAILED if command.note == pages.FAILS else 0):
            return f"the exit code is {ended.code}"
        if line := pages.missing(command.shown, ended.output):
            return f"the output lacks the line `{line}`"
        # The page cannot know the name of that board.
        if self.unplugged and not self.unplugged.power and re.search(rf"running +{self.unplugged.name}", ended.output):
            return f"{self.unplugged.name} has no power, but is the active board"
        return None


def read(page: Path, lan: Lan) -> None:
    steps = pages.steps(page)
    lan.start()
    reader = Reader(lan)
    for step in steps:
        try:
            if isinstance(step, Command):
                reader.run(step)
            elif isinstance(step, File):
                reader.save(step)
            else:
                reader.act(step)
        except Failure as failure:
            for board in lan.boards.values():
                subprocess.run(["tail", "-v", "-n", "30", board.folder / "agent.log"], check=False)
            print(reader.first.type("hedgerow logs --tail 30").output if reader.first.power else "")
            raise Failure(f"line {step.line}: {failure}") from None


def obstacle() -> tuple[int, str] | None:
    """Why this computer cannot run the pages, with the exit code."""
    if os.geteuid() != 0:
        return 77, "only root may make boards"
    programs = ("unshare", "ip", "curl", "runc", "nft", "docker-registry", "busybox", "php")
    lacks = [name for name in programs if not shutil.which(name)]
    lacks += [str(path) for path in (images.POSTGRES, images.ADMINER) if not path.exists()]
    if lacks:
        return 78, f"not installed: {', '.join(lacks)}; mesh/cli/tests/tutorial/run lists the packages"
    if subprocess.run(["unshare", "--net", "--pid", "--fork", "--mount-proc", "true"], check=False).returncode != 0:
        return 77, "not even root may make namespaces here"
    if not any(kind == "cgroup2" and os.access(mount, os.W_OK) for mount, kind in control_groups().items()):
        return 77, "cgroup v2 is missing or read-only"
    return None


def main(arguments: list[str]) -> int:
    if not arguments or not (program := shutil.which(arguments[0])):
        print(
            "usage: mesh/cli/tests/tutorial/run PROGRAM [PAGE...], where PROGRAM is the path of hedgerow",
            file=sys.stderr,
        )
        return 2
    if found := obstacle():
        print(found[1], file=sys.stderr)
        return found[0]
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Not in /tmp: a board on a tmpfs keeps no data.
    with tempfile.TemporaryDirectory(prefix="hedgerow-tutorial-", dir="/var/tmp") as folder:
        images.write(Path(folder, "images"))
        for number, page in enumerate([Path(it) for it in arguments[1:]] or [ROOT / it for it in PAGES]):
            print(f"== {page}")
            lan = Lan(Path(folder, str(number)), Path(program), Path(folder, "images"))
            try:
                read(page, lan)
            except Failure as failure:
                print(f"FAILED: {page}: {failure}")
                return 1
            finally:
                lan.close()
                shutil.rmtree(lan.folder)
    print("PASSED")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
