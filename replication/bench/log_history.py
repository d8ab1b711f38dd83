"""What the history costs and gives: PostgreSQL with it and without it, and the way back from a `DROP TABLE`."""

import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import UTC, datetime
from functools import partial

from log_plan import Plan, interleaved
from log_postgres import JOBS, answers, client, start_script, transactions_of
from log_volume import agent_mb
from testbed import Failure, Testbed, testbed, until

PORTS = {"with": 5440, "without": 5441}
NO_HISTORY = {"keep_states.hourly": 0, "keep_states.daily": 0}
STEADY_RATE = 25
DAY_S = 24 * 3600
# With its share of the page, a row has a kilobyte.
FILL = "CREATE TABLE words AS SELECT n, repeat(md5(n::text), 30) AS text FROM generate_series(1, {}) n"


def start_servers(boards: Testbed, plan: Plan) -> None:
    for name, port in PORTS.items():
        keys = NO_HISTORY if name == "without" else {}
        boards.run_service(name, start_script("state/data", port), {"engine": "log"}, "postgres", keys)
        until(f"the server `{name}` answers", partial(answers, port))
        client("psql", port, "-Xc", "CREATE TABLE numbers (n int)")
        client("pgbench", port, "--initialize", "--quiet", f"--scale={1 if plan.is_quick else 5}")


def rate(boards: Testbed, plan: Plan, job: str, name: str) -> float:
    client("psql", PORTS[name], "-Xc", "VACUUM", "-c", "CHECKPOINT")
    # A state ends the work that the last round has left.
    for service in PORTS:
        boards.order("b1", "checkpoint", service)
    if len(boards.running) > 1:
        boards.protected(name, "log")
    return transactions_of(PORTS[name], f"--time={plan.seconds or 5}", *JOBS[job])


def history(plan: Plan) -> Iterator[str]:
    for count in (1, 3):
        with testbed(plan.program, "history", plan.preset) as boards:
            boards.form(count)
            start_servers(boards, plan)
            for job in plan.jobs:
                rates = interleaved(job, list(PORTS), plan.rounds or 5, partial(rate, boards, plan, job))
                yield f"boards: {count}, {job}: {rates['with']:.0f}/s, {rates['with'] / rates['without']:.2f} × without a history"


def day(plan: Plan) -> Iterator[str]:
    def kept() -> int:
        instances = (it for board in boards.ask("b1", "df")["boards"] for it in board["instances"])
        return sum(it["history_bytes"] or 0 for it in instances if it["instance"] == "with")

    with testbed(plan.program, "day", plan.preset) as boards:
        boards.form(1)
        start_servers(boards, plan)
        # After a checkpoint, PostgreSQL writes each page whole. By default, it makes one every five minutes.
        client("psql", PORTS["with"], "-Xc", "CHECKPOINT")
        boards.order("b1", "checkpoint", "with")
        before, seconds = kept(), plan.seconds or 300
        transactions_of(PORTS["with"], f"--time={seconds}", f"--rate={STEADY_RATE}")
        client("psql", PORTS["with"], "-Xc", "CHECKPOINT")
        gigabytes = (kept() - before) * DAY_S / seconds / 1e9
        yield f"{STEADY_RATE} transactions a second: {gigabytes:.1f} GB a day, extrapolated from {seconds} s"


def drop(plan: Plan) -> Iterator[str]:
    port, rows = PORTS["with"], 50_000 if plan.is_quick else 4_700_000
    with testbed(plan.program, "drop", plan.preset) as boards:
        boards.give_disks("7200M")
        boards.form(1)
        *shell, script = start_script("state/data", port)
        # The table is then written once.
        command = [*shell, f"{script} -c wal_level=minimal -c max_wal_senders=0"]
        boards.run_service("with", command, {"engine": "log"}, "postgres")
        until("the server answers", partial(answers, port))
        client("psql", port, "-Xc", FILL.format(rows), "-c", "CHECKPOINT")
        boards.order("b1", "checkpoint", "with")
        disk = shutil.disk_usage(boards.place / "b1")

        # Only the log has this row.
        client("psql", port, "-Xc", "INSERT INTO words VALUES (0)")
        time.sleep(2)
        moment = f"{datetime.now(UTC):%FT%TZ}"
        time.sleep(2)
        client("psql", port, "-Xc", "DROP TABLE words", "-c", "CHECKPOINT")

        began, samples = time.monotonic(), [agent_mb(boards)]
        with ThreadPoolExecutor() as pool:
            restored = pool.submit(boards.order, "b1", "restore", "with", "--at", moment, "--yes")
            while not wait([restored], timeout=0.2).done:
                samples.append(agent_mb(boards))
            restored.result()
        until("the server answers again", partial(answers, port))
        seconds = time.monotonic() - began

        if (found := int(client("psql", port, "-XAtc", "SELECT count(*) FROM words"))) != rows + 1:
            raise Failure(f"the table has {found} rows, not {rows + 1}")
        used = f"{disk.used / 1e9:.1f} GB, {disk.used / (disk.used + disk.free):.0%} of the disk"
        yield f"{used}: back after {seconds:.1f} s; the agent had at most {max(samples):.0f} MB"
