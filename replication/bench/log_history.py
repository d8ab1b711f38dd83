"""What the history costs: PostgreSQL with it and without it, on one board and on three."""

from collections.abc import Iterator
from functools import partial

from log_plan import Plan, interleaved
from log_postgres import JOBS, answers, client, start_script, transactions_of
from testbed import Testbed, testbed, until

PORTS = {"with": 5440, "without": 5441}
NO_HISTORY = {"keep_states.hourly": 0, "keep_states.daily": 0}
STEADY_RATE = 25
DAY_S = 24 * 3600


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


def bytes_a_day(boards: Testbed, seconds: int) -> float:
    def kept() -> int:
        instances = (it for board in boards.ask("b1", "df")["boards"] for it in board["instances"])
        return sum(it["history_bytes"] or 0 for it in instances if it["instance"] == "with")

    # After a checkpoint, PostgreSQL writes each page whole. By default, it makes one every five minutes.
    client("psql", PORTS["with"], "-Xc", "CHECKPOINT")
    boards.order("b1", "checkpoint", "with")
    before = kept()
    transactions_of(PORTS["with"], f"--time={seconds}", f"--rate={STEADY_RATE}")
    client("psql", PORTS["with"], "-Xc", "CHECKPOINT")
    return (kept() - before) * DAY_S / seconds


def history(plan: Plan) -> Iterator[str]:
    for count in (1, 3):
        with testbed(plan.program, "history", plan.preset) as boards:
            boards.form(count)
            start_servers(boards, plan)
            seconds = 5 if plan.is_quick else 300
            gigabytes = bytes_a_day(boards, seconds) / 1e9
            yield f"boards: {count}, {STEADY_RATE} transactions a second: {gigabytes:.1f} GB a day, extrapolated from {seconds} s"

            for job in plan.jobs:
                rates = interleaved(job, list(PORTS), plan.rounds or 5, partial(rate, boards, plan, job))
                yield f"boards: {count}, {job}: {rates['with']:.0f}/s, {rates['with'] / rates['without']:.2f} × without a history"
