#!/usr/bin/env python3
"""Checks what cargo would build for the demo, the tests and the packages. It compiles nothing."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

MANIFEST = Path(__file__).resolve().parent.parent / "Cargo.toml"
TEST_FEATURES = {"tokio": "test-util", "hedgerow_tuf": "p256"}


class Unit(NamedTuple):
    """One run of the compiler. Cargo reuses a unit if its settings and all its dependencies are the same."""

    crate: str
    package: str
    features: frozenset[str]
    settings: str
    dependencies: frozenset[int]


def cargo(*arguments: str) -> Any:
    # Outside of the cache, whose settings a user does not have. The unit graph is an unstable option.
    env = os.environ | {"RUSTC_BOOTSTRAP": "1"}
    return json.loads(subprocess.check_output(["cargo", *arguments, "--locked", f"--manifest-path={MANIFEST}"], cwd="/", env=env))


def units(*command: str) -> set[Unit]:
    graph = cargo(*command, "-Zunstable-options", "--unit-graph")["units"]

    @cache
    def unit(index: int) -> Unit:
        node = graph[index]
        settings = json.dumps([node["mode"], node["target"]["kind"], node["profile"] | {"name": ""}])
        dependencies = frozenset(hash(unit(dependency["index"])) for dependency in node["dependencies"])
        return Unit(node["target"]["name"], node["pkg_id"], frozenset(node["features"]), settings, dependencies)

    return {unit(index) for index in range(len(graph))}


def tests_reuse_the_demo() -> Iterator[str]:
    tests = units("test", "--workspace")
    rebuilt = units("build", "--bin", "hedgerow") - tests
    rebuilt_hashes = {hash(unit) for unit in rebuilt}

    # Only the lowest units are causes. The others follow from them.
    for cause in (unit for unit in rebuilt if not unit.dependencies & rebuilt_hashes):
        features = {feature for unit in tests if unit.package == cause.package for feature in unit.features} - cause.features
        advice = f"add {sorted(features)} in mesh/workspace-hack/Cargo.toml" if features else "give both the same profile"
        yield f"the tests compile {cause.package.rpartition('#')[2]} again after `cargo run`: {advice}"


def program_has_no_test_features() -> Iterator[str]:
    for unit in units("build", "--release", "-p", "hedgerow-cli"):
        if TEST_FEATURES.get(unit.crate) in unit.features:
            yield f"the program must not have the feature {unit.crate}/{TEST_FEATURES[unit.crate]}"


def each_test_program_is_in_a_tier() -> Iterator[str]:
    for package in cargo("metadata", "--no-deps", "--format-version=1")["packages"]:
        for target in package["targets"]:
            is_default = target["name"] not in ("system", "exclusive")
            if target["kind"] == ["test"] and target["test"] != is_default:
                yield f"{package['name']}: only the test programs `system` and `exclusive` have `test = false`, and they need it"


if __name__ == "__main__":
    problems = [*tests_reuse_the_demo(), *program_has_no_test_features(), *each_test_program_is_in_a_tier()]
    sys.exit("\n".join(sorted(problems)) or None)
