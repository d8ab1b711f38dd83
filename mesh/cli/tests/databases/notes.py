"""The tool's side of the notes of `writer.py`."""

import json
from pathlib import Path

from testbed import Failure, until


class Notes:
    """What the writer notes outside of its state."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        folder.mkdir()
        folder.chmod(0o777)
        for name in ("acknowledged", "starts", "faults", "alive"):
            (folder / name).touch()
            (folder / name).chmod(0o666)

    def read(self, name: str) -> str:
        if fault := (self.folder / "faults").read_text():
            raise Failure(f"the writer has found a fault:\n{fault}")
        return (self.folder / name).read_text()

    def acknowledged(self) -> int:
        return int(self.read("acknowledged") or 0)

    def losses(self) -> list[int]:
        """How many acknowledged writes each start has missed."""
        return [json.loads(line)["lost"] for line in self.read("starts").split("\n")[:-1]]

    def await_writes(self) -> None:
        before = self.acknowledged()
        until("writes are acknowledged", lambda: self.acknowledged() > before + 3, every_s=0.02)
