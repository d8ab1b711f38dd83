"""Turns a Markdown page into steps.

| code block | meaning |
|---|---|
| `console` | `BOARD$ COMMAND`, then lines of its output |
| `sh` | commands for the reader's own computer |
| `yaml` | a file for the current folder. Its first line is `# NAME` |

A comment `<!-- test: TEXT -->` is an action of the reader, or says how to run the next block.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path

BOARDS = ("barn", "shed", "attic")


class Failure(Exception):
    """The page and the program disagree."""


@dataclass
class Command:
    line: int
    board: str | None
    text: str
    note: str | None
    shown: list[str] = field(default_factory=list)


@dataclass
class File:
    line: int
    name: str
    text: str


@dataclass
class Action:
    line: int
    text: str


Step = Command | File | Action

FAILS = "fails"
IF_FIRST_IS_ACTIVE = f"only if {BOARDS[0]} is active"
PART = re.compile(r"^<!-- test: (?P<note>[^\n]*) -->$|^ *```(?P<kind>\w*)\n(?P<body>.*?)^ *```$", re.M | re.S)


def steps(page: Path) -> list[Step]:
    text = page.read_text(encoding="utf-8")
    found: list[Step] = []
    note = None
    for part in PART.finditer(text):
        line = text.count("\n", 0, part.start()) + 1
        if part["note"] in (FAILS, IF_FIRST_IS_ACTIVE):
            note = part["note"]
        elif part["note"]:
            found.append(Action(line, part["note"]))
        else:
            found += block(line + 1, part["kind"], part["body"], note)
            note = None
    if not any(isinstance(step, Command) and step.board for step in found):
        raise Failure("the page has no command for a board")
    return found


def block(first: int, kind: str, body: str, note: str | None) -> list[Step]:
    if kind == "yaml" and (name := re.match(r"# ([\w.-]+)\n", body)):
        return [File(first, name[1], body)]
    if kind == "rust":
        # A documentation test of the library runs it.
        return []
    if kind not in ("console", "sh"):
        raise Failure(f"line {first}: this code block is neither commands nor a file with a name")
    commands: list[Command] = []
    for line, text in enumerate(body.splitlines(), first):
        board, _, typed = text.partition("$ ")
        if kind == "sh":
            commands.append(Command(line, None, text, note))
        elif board in BOARDS:
            commands.append(Command(line, board, typed, note))
        elif commands:
            commands[-1].shown.append(text)
        else:
            raise Failure(f"line {line}: a command must begin with a prompt, such as `{BOARDS[0]}$ `")
    return [*commands]


def missing(shown: list[str], output: str) -> str | None:
    """The first shown line that the output lacks, in this order.

    `…` stands for any text within a line, and the name of a board for any board. A space may be wider, or a line break.
    """
    rest = "\n".join(" ".join(line.split()) for line in output.splitlines())
    any_board = f"(?:{'|'.join(BOARDS)})"
    for wanted in shown:
        pieces = ["[ \n]".join(map(re.escape, piece.split())) for piece in wanted.split("…")]
        found = re.search("^" + re.sub(any_board, any_board, ".*".join(pieces)) + "$", rest, re.M)
        if not found:
            return wanted
        rest = rest[found.end() :]
    return None
