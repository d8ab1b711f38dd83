"""A client for the topics, queues, maps and leaders of Hedgerow. Copy this file into your project."""

import json
import socket
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any

SOCKET = "/run/hedgerow.sock"
# The board answers within 40 s, and a quiet stream gets a comment every 15 s.
TIMEOUT_SECONDS = 60


class RefusedError(HTTPException):
    """The board has answered with an error, such as `conflict` or `not-found`."""

    def __init__(self, problem: dict[str, str]) -> None:
        super().__init__(problem["message"])
        self.code = problem["code"]


# What a request raises, for example while the agent restarts.
ERRORS = (OSError, HTTPException)


class _Connection(HTTPConnection):
    def __init__(self) -> None:
        super().__init__("localhost")

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(TIMEOUT_SECONDS)
        self.sock.connect(SOCKET)

    def send_request(self, method: str, path: str, body: str | None = None) -> HTTPResponse:
        self.request(method, path, body)
        response = self.getresponse()
        if response.status != 200:
            raise RefusedError(json.load(response))
        return response


def call(method: str, path: str, value: object = None) -> Any:
    """Sends `value` as JSON, and returns the answer. Quote a key in `path` with `urllib.parse.quote`."""
    body = json.dumps(value, allow_nan=False) if method in ("POST", "PUT") else None
    with closing(_Connection()) as connection:
        return json.load(connection.send_request(method, path, body))


def events(method: str, path: str) -> Iterator[tuple[str, Any]]:
    """Yields the name and the data of each event. The stream ends when the agent stops."""
    with closing(_Connection()) as connection:
        name = ""
        for line in connection.send_request(method, path):
            field, _, text = line.decode().partition(": ")
            if not line.endswith(b"\n"):
                raise HTTPException("the stream has ended in the middle of a line")
            if field == "event":
                name = text.strip()
            elif field == "data" and name == "error":
                raise RefusedError(json.loads(text))
            elif field == "data":
                yield name, json.loads(text)
