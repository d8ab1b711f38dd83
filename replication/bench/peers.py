"""Runs the other programs on one step of the corpus, and checks what they make."""

import os
import re
import shutil
import subprocess

from corpus import run


def timed(*command):
    """The output of a command, and its seconds of CPU (user + sys, with its children)."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env={**os.environ, "LC_ALL": "C"}) as process:
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise subprocess.CalledProcessError(os.waitstatus_to_exitcode(status), command)
    return output, usage.ru_utime + usage.ru_stime


def check(expected, found):
    """Compares two files or folders byte for byte, and removes the second."""
    run("diff", "-rq", "--no-dereference", expected, found)
    shutil.rmtree(found) if found.is_dir() else found.unlink()


def as_file(state):
    """xdelta3 and zstd read one file. The time to make this file is not counted."""
    archive = state.with_suffix(".tar")
    if not archive.exists():
        run("tar", "--sort=name", "-cf", state.with_suffix(".tmp"), "-C", state, ".")
        state.with_suffix(".tmp").rename(archive)
    return archive


def xdelta3(old, new, work):
    old, new = as_file(old), as_file(new)
    # With its default window, xdelta3 would see only 64 MiB of the old state.
    common = ["xdelta3", "-f", "-B", str(old.stat().st_size), "-s", old]
    _, cpu = timed(*common, "-A=", "-e", new, work / "delta")
    run(*common, "-d", work / "delta", work / "out")
    check(new, work / "out")
    return (work / "delta").stat().st_size, cpu


def zstd(old, new, work):
    old, new = as_file(old), as_file(new)
    common = ["zstd", "-qqf", f"--patch-from={old}"]
    _, cpu = timed(*common, "-3", new, "-o", work / "delta")
    run(*common, "-d", "--long=30", work / "delta", "-o", work / "out")
    check(new, work / "out")
    return (work / "delta").stat().st_size, cpu


def rsync(old, new, work):
    """Counts both directions and both sides. The sender of rsync does not have the old state."""
    run("cp", "-a", old, work / "out")
    options = ["-azc", "--zc=zstd", "-B4096", "--no-whole-file", "--delete", "--stats", "--no-h"]
    output, cpu = timed("rsync", *options, f"{new}/", work / "out")
    check(new, work / "out")
    return sum(map(int, re.findall(r"Total bytes \w+: (\d+)", output))), cpu


PEERS = {"xdelta3": xdelta3, "zstd -3": zstd, "rsync": rsync}
