"""Checks the imports of the program: no layer uses a higher one, and no modules form a cycle.

`.ci/layers` runs this script in the root of the repository. A module is a file directly in a layer,
together with its folder.
"""

import re
import sys
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

SOURCE = Path("mesh/cli/src")
# Lowest first. All other modules are in the top layer.
LAYERS = ["base", "operations", "web", "daemon", "commands", "tools"]
COMMENT_OR_LITERAL = re.compile(r"""//[^\n]*|\bb?r(#*)".*?"\1|"(?:[^"\\]|\\.)*"|'\\?.'""", re.DOTALL)


def paths(code: str) -> Iterator[list[str]]:
    """Every path in the code. `a::{b, c}` yields `a::b` and `a::c`."""
    prefixes: list[list[str]] = [[]]
    for token in re.findall(r"\w+(?:::\w+)*(?:::\{)?|\}", code):
        if token.endswith("{"):
            prefixes.append(prefixes[-1] + token.split("::")[:-1])
        elif token != "}":
            yield prefixes[-1] + token.split("::")
        elif len(prefixes) > 1:
            prefixes.pop()


def imports(code: str, scope: list[str]) -> Iterator[list[str]]:
    """The paths into this crate, from its root. `scope` is the path of the code itself."""
    for path in paths(code):
        if len(path) == 1:
            continue
        if path[0] == "crate":
            yield path[1:]
        elif path[0] == "self":
            yield scope + path[1:]
        elif path[0] == "super":
            levels = path.count("super")
            yield scope[:-levels] + path[levels:]
        elif SOURCE.joinpath(*scope, f"{path[0]}.rs").exists():
            yield scope + path
        elif path[0] in LAYERS:
            yield path


def module_of(path: list[str]) -> str:
    for length in (2, 1) if path[0] in LAYERS else (1,):
        name = "/".join(path[:length])
        if (SOURCE / f"{name}.rs").exists():
            return name
    return "main"


def height(module: str) -> int:
    if module == "main":
        return len(LAYERS) + 1
    layer = module.partition("/")[0]
    return LAYERS.index(layer) if layer in LAYERS else len(LAYERS)


def violations() -> Iterator[str]:
    graph: TopologicalSorter[str] = TopologicalSorter()
    for file in sorted(SOURCE.rglob("*.rs")):
        scope = list(file.relative_to(SOURCE).with_suffix("").parts)
        module = module_of(scope)
        code = COMMENT_OR_LITERAL.sub("", file.read_text(encoding="utf-8"))
        code, _, tests = code.partition("\nmod tests {")
        found = [*imports(code, scope), *imports(tests, [*scope, "tests"])]
        for used in sorted({module_of(path) for path in found} - {module}):
            if height(used) > height(module):
                yield f"{file} must not use {used}, which is in a higher layer"
            else:
                graph.add(used, module)
    try:
        graph.prepare()
    except CycleError as error:
        yield f"these modules of {SOURCE} use each other: {' -> '.join(error.args[1])}"


if __name__ == "__main__":
    sys.exit("\n".join(violations()) or None)
