"""Delays the start of a test while the processors are full, as `make --load-average` does.

A number of parallel tests that suits a fast computer overloads a slow one, and its boards then lose their leases.
"""

import fcntl
import time
from pathlib import Path

FREE_SHARE_MIN = 0.3
SAMPLE_SECONDS = 0.7
# After so many samples the test starts anyway: the load may come from other programs.
SAMPLES_MAX = 20


def ticks() -> tuple[int, int]:
    """Returns the free and the total processor time. The time of low-priority programs, such as the lints, is free."""
    fields = [int(it) for it in Path("/proc/stat").read_text(encoding="ascii").split()[1:8]]
    _user, nice, _system, idle, iowait = fields[:5]
    return nice + idle + iowait, sum(fields)


def wait_for_free_processor() -> None:
    with open(__file__, "rb") as queue:
        # One test starts at a time, so the next one sees its load.
        fcntl.flock(queue, fcntl.LOCK_EX)
        for _ in range(SAMPLES_MAX):
            free_before, total_before = ticks()
            time.sleep(SAMPLE_SECONDS)
            free, total = ticks()
            if free - free_before >= FREE_SHARE_MIN * (total - total_before):
                return
