"""pgbench against three servers with default settings: on a board, with a synchronous standby of its own, and alone."""

import contextlib
import glob
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from log_plan import Plan, interleaved
from testbed import Failure, Testbed, testbed, until

INSERT = ["--file", "-"]
JOBS = {
    "insert/1": [*INSERT, "--client=1"],
    "insert/16": [*INSERT, "--client=16"],
    "tpcb/1": ["--client=1"],
    "tpcb/16": ["--client=16"],
    "read/1": ["--select-only", "--client=1"],
    "read/16": ["--select-only", "--client=16"],
}
# Clients connect straight to the server, not through a published port.
PORTS = {"hedgerow": 5440, "standby": 5441, "alone": 5442}
REPLICA_PORT = 5443
AS_POSTGRES = "setpriv --reuid postgres --regid postgres --init-groups --pdeathsig QUIT".split()


def program(name: str) -> str:
    if not (found := sorted(glob.glob(f"/usr/lib/postgresql/*/bin/{name}"))):
        raise Failure(f"{name} is not installed")
    return found[-1]


def client(name: str, port: int, *words: str, given: str = "") -> str:
    command = [program(name), "-h", "127.0.0.1", "-p", str(port), *words]
    env = {**os.environ, "PGUSER": "postgres", "PGDATABASE": "postgres"}
    ended = subprocess.run(command, input=given, env=env, capture_output=True, text=True)
    if ended.returncode:
        raise Failure(f"{name} on port {port}: {ended.stderr}")
    return ended.stdout


def sql(peer: str, query: str) -> str:
    return client("psql", PORTS[peer], "-XAtc", query).strip()


def answers(port: int) -> bool:
    return subprocess.run([program("pg_isready"), "-qh", "127.0.0.1", "-p", str(port), "-U", "postgres"]).returncode == 0


def start_script(data: str, port: int) -> list[str]:
    create = f"{program('initdb')} --no-sync --no-locale -A trust {data}"
    serve = f"{program('postgres')} -D {data} -k '' -h 127.0.0.1 -p {port}"
    return ["/bin/sh", "-ec", f"[ -e {data} ] || {create}; exec {serve}"]


@contextlib.contextmanager
def plain_server(folder: Path, name: str, port: int) -> Iterator[None]:
    with open(folder / f"{name}.log", "w") as log:
        server = subprocess.Popen(AS_POSTGRES + start_script(name, port), cwd=folder, stdout=log, stderr=log)
    try:
        until(f"the server `{name}` answers", lambda: answers(port))
        yield
    finally:
        server.send_signal(signal.SIGQUIT)
        server.wait()


def start_servers(stack: contextlib.ExitStack, boards: Testbed, plan: Plan) -> None:
    folder = boards.place / "peers"
    folder.mkdir()
    shutil.chown(folder, "postgres")
    boards.form()
    boards.run_service("postgres", start_script("state/data", PORTS["hedgerow"]), {"engine": plan.engine}, "postgres")
    for peer in ("standby", "alone"):
        stack.enter_context(plain_server(folder, peer, PORTS[peer]))
    until("the server on the board answers", lambda: answers(PORTS["hedgerow"]))
    for peer, port in PORTS.items():
        sql(peer, "CREATE TABLE numbers (n int)")
        client("pgbench", port, "--initialize", "--quiet", f"--scale={1 if plan.is_quick else 5}")
        sql(peer, "CHECKPOINT")
    client("pg_basebackup", PORTS["standby"], "-D", str(folder / "replica"), "--write-recovery-conf", "--checkpoint=fast")
    subprocess.run(["chown", "-R", "postgres:", folder / "replica"], check=True)
    stack.enter_context(plain_server(folder, "replica", REPLICA_PORT))
    sql("standby", "ALTER SYSTEM SET synchronous_standby_names = '*'")
    sql("standby", "SELECT pg_reload_conf()")


def transactions_of(port: int, *words: str) -> float:
    """Runs pgbench. Returns its transactions a second."""
    told = client("pgbench", port, "--no-vacuum", *words, given="INSERT INTO numbers VALUES (1)")
    return float(re.findall(r"^tps = ([\d.]+)", told, re.MULTILINE)[0])


def transactions_a_second(boards: Testbed, plan: Plan, job: str, peer: str) -> float:
    # All servers live all the time. So the others must have finished their work, and each round begins at a checkpoint.
    caught_up = "SELECT sync_state = 'sync' AND replay_lsn = pg_current_wal_flush_lsn() FROM pg_stat_replication"
    sql(peer, "VACUUM")
    sql(peer, "CHECKPOINT")
    until("PostgreSQL's standby has caught up", lambda: sql("standby", caught_up) == "t")
    time.sleep(0 if plan.is_quick else 2)
    before = boards.protected("postgres", plan.engine)
    rate = transactions_of(PORTS[peer], f"--time={plan.seconds or 5}", *JOBS[job])
    # Fsyncs that were answered without the standby would flatter the log.
    after = boards.instance("postgres")
    if peer == "hedgerow" and any(before.get(key) != after.get(key) for key in ("epoch", "standby", "fsync")):
        raise Failure(f"the service did not stay protected during {job}: {after}")
    return rate


def postgres(plan: Plan) -> Iterator[str]:
    with testbed(plan.program, "pgbench", plan.preset) as boards, contextlib.ExitStack() as stack:
        start_servers(stack, boards, plan)
        for job in plan.jobs:
            rates = interleaved(job, list(PORTS), plan.rounds or 5, partial(transactions_a_second, boards, plan, job))
            own, standby, alone = rates["hedgerow"], rates["standby"], rates["alone"]
            yield (
                f"{job}: {plan.engine} {own:.0f}/s, {own / standby:.2f} × synchronous standby ({standby:.0f}/s), "
                f"{own / alone:.2f} × alone ({alone:.0f}/s)"
            )
