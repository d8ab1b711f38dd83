"""What the parts of `log` share."""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from statistics import median


@dataclass(frozen=True)
class Plan:
    """None stands for the default of each part."""

    program: Path
    engine: str
    beside: list[str] | None
    preset: str
    is_quick: bool
    rounds: int | None
    seconds: int | None
    sizes_mb: list[int]
    jobs: list[str]
    volumes: list[tuple[int, int]]

    def engines(self, *beside: str) -> list[str]:
        return list(dict.fromkeys([self.engine, *(beside if self.beside is None else self.beside)]))


def interleaved(what: str, peers: list[str], rounds: int, measure: Callable[[str], float]) -> dict[str, float]:
    """The median for each peer. They take turns, in a changing order, so that a drift of the machine hits them alike."""
    results: dict[str, list[float]] = {peer: [] for peer in peers}
    for number in range(rounds):
        first = number % len(peers)
        for peer in peers[first:] + peers[:first]:
            results[peer].append(measure(peer))
            print(f"  {what}, round {number + 1}, {peer}: {results[peer][-1]:.0f}", file=sys.stderr)
    return {peer: median(values) for peer, values in results.items()}
