"""The parts of `log` that measure what protection costs a link, a card and a published port."""

import contextlib
import json
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import median

import log_postgres
from log_files import disk_bytes, do, plain_service, settle, start
from log_plan import Plan, interleaved
from testbed import Failure, Testbed, port_of, testbed, until

# The boards also send leases and gossip. Their rate is measured for this long, and subtracted.
IDLE_S = 10
PORTS = {"service": 5201, "hedgerow": 7001, "kernel": 7002}


def require(*programs: str) -> None:
    if missing := [it for it in programs if not shutil.which(it)]:
        raise Failure(f"not installed: {', '.join(missing)}")


def json_versions(folder: Path, count: int) -> list[Path]:
    """Files of 8 MB. Each differs from the one before in five values, and in its length."""
    rows = [{"name": f"sensor-{number}", "id": f"{hash((number, 1)):x}" * 6, "value": str(number)} for number in range(55_000)]
    paths = [folder / f"json.{version}" for version in range(count)]
    for version, path in enumerate(paths):
        for row in rows[version * 101 :: 11_000]:
            row["value"] = "unknown"
        path.write_text(json.dumps(rows))
    return paths


def redis_versions(folder: Path, count: int) -> list[Path]:
    """Dumps of 55,000 keys. Each differs from the one before in five values."""
    command = ["redis-server", "--port", "0", "--unixsocket", "redis.sock", "--save", ""]

    def send(commands: str) -> bool:
        client = ["redis-cli", "-s", str(folder / "redis.sock"), "--pipe"]
        return subprocess.run(client, input=commands.encode(), capture_output=True).returncode == 0

    paths = [folder / f"redis.{version}" for version in range(count)]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as server, contextlib.ExitStack() as stack:
        stack.callback(server.kill)
        until("redis takes the keys", partial(send, "".join(f"SET sensor-{it} {hash((it, 1)):x}\r\n" for it in range(55_000))))
        # While redis moves its keys into a larger table, their order in a dump changes.
        time.sleep(2)
        for version, path in enumerate(paths):
            send("".join(f"SET sensor-{it} unknown\r\n" for it in range(version * 101, 55_000, 11_000)) + "SAVE\r\n")
            (folder / "dump.rdb").rename(path)
    return paths


def count_received(board: str) -> Callable[[], int]:
    """Counts the packets that reach a board from now on, with their headers. All of TCP counts, because the direct link uses it."""
    rules = f"udp dport {port_of(board)} counter name received; meta l4proto tcp counter name received"
    table = f"table ip saves {{ counter received {{ }}; chain in {{ type filter hook input priority 0; {rules}; }}; }}"
    subprocess.run(["nft", table], check=True)

    def received() -> int:
        listed = subprocess.run(["nft", "--json", "list counter ip saves received"], capture_output=True, check=True)
        return int(json.loads(listed.stdout)["nftables"][-1]["counter"]["bytes"])

    return received


def saves(plan: Plan) -> Iterator[str]:
    require("nft", "redis-server", "redis-cli", "zstd")
    with testbed(plan.program, "saves", plan.preset) as boards:
        boards.form()
        start(boards, plan.engine)
        settle(boards, plan.engine)
        received = count_received(boards.protected(plan.engine, plan.engine)["standby"])
        time.sleep(IDLE_S)
        idle_rate = received() / IDLE_S

        def save(version: Path) -> float:
            before, began = received(), time.monotonic()
            do(plan.engine, "save", str(version), version.stem)
            boards.order("b1", "checkpoint", plan.engine)
            time.sleep(2)
            return received() - before - idle_rate * (time.monotonic() - began)

        def patch_bytes(old: Path, new: Path) -> int:
            return len(subprocess.run(["zstd", "-qc", f"--patch-from={old}", new], capture_output=True, check=True).stdout)

        for what, make in (("a JSON file", json_versions), ("a redis dump", redis_versions)):
            versions = make(boards.place, 1 + (plan.rounds or 5))
            sent = median([save(version) for version in versions][1:])
            patch = median(map(patch_bytes, versions, versions[1:]))
            size_mb = versions[0].stat().st_size / 1e6
            yield f"{what} of {size_mb:.1f} MB: {sent / 1000:.1f} kB to the standby, {sent / patch:.1f} × a patch of zstd ({patch:.0f} B)"


def written_ratios(boards: Testbed, service: str, engine: str, work: Callable[[], None]) -> str:
    """What the disks of the active and the standby get during `work` and the state after it, beside the plain disk."""
    seen = boards.protected(service, engine)

    def counters() -> list[int]:
        boards.order("b1", "checkpoint", service)
        return [disk_bytes(boards.place / name) for name in (seen["active"], seen["standby"], "plain")]

    before = counters()
    work()
    active, standby, plain = (new - old for old, new in zip(before, counters()))
    if any(boards.instance(service).get(role) != seen[role] for role in ("active", "standby")):
        raise Failure("the service has changed its boards")
    return f"active {active / plain:.2f}, standby {standby / plain:.2f} × the plain folder ({plain / 1e6:.1f} MB)"


def together(*jobs: Callable[[], object]) -> None:
    with ThreadPoolExecutor() as threads:
        for result in [threads.submit(job) for job in jobs]:
            result.result()


def sqlite_wear(boards: Testbed, plan: Plan, stack: contextlib.ExitStack, seconds: int) -> str:
    start(boards, plan.engine)
    plain_service(boards, stack)
    do("plain", "clear")

    def record(commits: int, rows: int, pause_s: int) -> None:
        together(*(partial(do, peer, "record", commits, rows, pause_s) for peer in (plan.engine, "plain")))

    # The first overwrites after a state cost more, so they come before the count.
    record(1, 50_000, 0)
    for _ in range(2):
        record(150, 5, 0)
        boards.order("b1", "checkpoint", plan.engine)
    return written_ratios(boards, plan.engine, plan.engine, partial(record, seconds, 5, 1))


def postgres_wear(boards: Testbed, plan: Plan, stack: contextlib.ExitStack, seconds: int) -> str:
    ports = [log_postgres.PORTS["hedgerow"], log_postgres.PORTS["alone"]]
    shutil.chown(boards.place / "plain", "postgres")
    boards.run_service("postgres", log_postgres.start_script("state/data", ports[0]), {"engine": plan.engine}, "postgres")
    stack.enter_context(log_postgres.plain_server(boards.place / "plain", "alone", ports[1]))
    until("the server on the board answers", lambda: log_postgres.answers(ports[0]))

    def pgbench(*words: str) -> None:
        together(*(partial(log_postgres.client, "pgbench", port, *words) for port in ports))
        for port in ports:
            log_postgres.client("psql", port, "-Xc", "CHECKPOINT")

    pgbench("--initialize", "--quiet", f"--scale={1 if plan.is_quick else 5}")
    pgbench("--no-vacuum", "--transactions=400")
    return written_ratios(boards, "postgres", plan.engine, partial(pgbench, "--no-vacuum", "--rate=25", f"--time={seconds}"))


def cards(plan: Plan) -> Iterator[str]:
    for what, measure in (("SQLite, a commit each second", sqlite_wear), ("PostgreSQL, 25 a second", postgres_wear)):
        with testbed(plan.program, "cards", plan.preset) as boards, contextlib.ExitStack() as stack:
            boards.give_disks("4G", "plain")
            boards.form()
            yield f"{what}: {measure(boards, plan, stack, plan.seconds or 240)}"


def port(plan: Plan) -> Iterator[str]:
    require("iperf3", "nft")
    forward = f"tcp dport {PORTS['kernel']} dnat to 127.0.0.1:{PORTS['service']}"
    subprocess.run(["nft", f"table ip bench {{ chain out {{ type nat hook output priority -100; {forward}; }}; }}"], check=True)
    service = f"""
        name = "iperf"
        command = ["iperf3", "--server", "--port", "{PORTS["service"]}"]
        port = [{{ name = "data", port = {PORTS["service"]}, publish = {PORTS["hedgerow"]} }}]
    """

    def gigabits(peer: str) -> float | None:
        command = ["iperf3", "--json", f"--time={plan.seconds or 2}", "--client=127.0.0.1", f"--port={PORTS[peer]}"]
        result = json.loads(subprocess.run(command, capture_output=True, timeout=60).stdout)
        return None if "error" in result else float(result["end"]["sum_received"]["bits_per_second"]) / 1e9

    def rate(peer: str) -> float:
        return until(f"iperf3 answers through `{peer}`", partial(gigabits, peer))

    # The boards share a network, so only one of them could publish the port.
    with testbed(plan.program, "port", plan.preset) as boards:
        boards.order("b1", "init", "home")
        boards.up("b1")
        until("the board runs", lambda: boards.ask("b1", "status"))
        boards.order("b1", "run", "-", given=service)
        rates = interleaved("iperf3", ["hedgerow", "kernel"], plan.rounds or 5, rate)
        own, kernel = rates["hedgerow"], rates["kernel"]
        yield f"a published port: {own:.1f} Gbit/s, {own / kernel:.2f} × the kernel's forwarding ({kernel:.1f} Gbit/s)"
