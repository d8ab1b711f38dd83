"""The options of `log`."""

import argparse
import dataclasses
import itertools
import os
import signal
import sys
from pathlib import Path

import log_costs
import log_files
import log_history
import log_postgres
import log_volume
from log_plan import Plan
from testbed import Failure, isolate

PARTS = {
    "saves": log_costs.saves,
    "cards": log_costs.cards,
    "postgres": log_postgres.postgres,
    "files": log_files.files,
    "port": log_costs.port,
    "history": log_history.history,
    "day": log_history.day,
    "drop": log_history.drop,
    "large": log_files.large,
    "wear": log_files.wear,
    "memory": log_files.memory,
    "volume": log_volume.volume,
    "commit": log_volume.commit,
}
# What protection costs, in one table.
COSTS = ["saves", "cards", "postgres", "files", "port"]


def main(description: str) -> None:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("parts", nargs="*", metavar="part", help=f"default: all. `costs` stands for {', '.join(COSTS)}")
    parser.add_argument("--quick", action="store_true", help="short rounds and small files, to try the script")
    parser.add_argument(
        "--rounds", type=int, help="a figure is the median of so many rounds (default: 5; 3 takeovers, or 1 above 2000 MB)"
    )
    parser.add_argument(
        "--seconds", type=int, help="the length of a round (default: 5 for `postgres`, 30 for `large`, 60 for `wear`, 240 for `cards`)"
    )
    parser.add_argument("--sizes", help="for `large`, in MB (default: 1,1000). 10000 needs 43 GB of free space")
    parser.add_argument("--volumes", help="for `volume`, as MB/FILES (default: 2000/500,100/50000)")
    parser.add_argument("--before", type=Path, help="an earlier program, with which each part runs, too")
    parser.add_argument("--jobs", help=f"for `postgres` and `history`: some of {','.join(log_postgres.JOBS)}")
    parser.add_argument("--engine", default="log", choices=["log", "folder"], help="the engine to measure")
    parser.add_argument("--beside", help="further engines for all parts but `postgres`, such as folder")
    parser.add_argument("--preset", default="lan")
    args = parser.parse_intermixed_args()
    volumes = (it.partition("/") for it in (args.volumes or ("20/500" if args.quick else "2000/500,100/50000")).split(","))
    plan = Plan(
        program=args.program.resolve(),
        engine=args.engine,
        beside=None if args.beside is None else [it for it in args.beside.split(",") if it],
        preset=args.preset,
        is_quick=args.quick,
        rounds=args.rounds or (1 if args.quick else None),
        seconds=args.seconds or (2 if args.quick else None),
        sizes_mb=[int(it) for it in (args.sizes or ("1,20" if args.quick else "1,1000")).split(",")],
        jobs=args.jobs.split(",") if args.jobs else list(log_postgres.JOBS),
        volumes=[(int(size), int(count)) for size, _, count in volumes],
    )
    parts = [part for word in args.parts for part in (COSTS if word == "costs" else [word])]
    if unknown := (set(parts) - set(PARTS)) | (set(plan.jobs) - set(log_postgres.JOBS)):
        parser.error(f"unknown: {', '.join(sorted(unknown))}")
    print(f"{os.cpu_count()} cores, Linux {os.uname().release}, load {os.getloadavg()[0]:.1f} before the start", flush=True)
    # Ends like Ctrl-C, so that no folder is left.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    has_failed = False
    plans = {"": plan} | ({", before": dataclasses.replace(plan, program=args.before.resolve())} if args.before else {})
    for part, (which, its_plan) in itertools.product(parts or PARTS, plans.items()):
        try:
            isolate()
            for line in PARTS[part](its_plan):
                print(f"{part}{which}: {line}", flush=True)
        except Failure as failure:
            has_failed = True
            print(f"{part}{which}: FAILED: {failure}", file=sys.stderr)
    sys.exit(has_failed)
