"""Keeps the requests of schemathesis harmless, and lets its questions reach things that exist."""

from typing import Any

import schemathesis  # type: ignore[import-not-found]

EXISTING = {"service": "idle", "object": "idle", "number": 1}


@schemathesis.hook  # type: ignore[misc]
def before_call(_context: Any, case: Any, _kwargs: Any) -> None:
    """Changes a generated request just before it is sent."""
    # A generated file must never run. With any other `dry_run`, the request is refused, as it should be.
    if isinstance(case.body, dict) and "file" in case.body and case.body.get("dry_run") in (None, False):
        case.body["dry_run"] = True
    # Schemathesis takes names from earlier answers, and would remove the service that the questions need.
    if case.method != "GET" and (case.path_parameters or {}).get("service") == EXISTING["service"]:
        case.path_parameters["service"] = "absent"
    # Otherwise only the schema of errors would be checked.
    if case.method == "GET" and case.meta and case.meta.generation.mode.is_positive:
        for key in EXISTING.keys() & (case.path_parameters or {}).keys():
            case.path_parameters[key] = EXISTING[key]
        # Such an answer has no end.
        if case.query and "follow" in case.query:
            case.query["follow"] = "false"
