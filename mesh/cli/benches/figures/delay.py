"""Delays each frame on the cable of this network namespace: `delay.py ADDRESS MILLISECONDS`. Not every kernel has netem."""

import collections
import fcntl
import os
import select
import struct
import subprocess
import sys
import time

TUNSETIFF = 0x400454CA
TAP_WITHOUT_HEADER = 0x1002
FRAME_BYTES_MAX = 2048


def open_tap(name: str) -> int:
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH", name.encode(), TAP_WITHOUT_HEADER))
    return tap


def main(address: str, delay: float) -> None:
    inner, outer = open_tap("inner"), open_tap("outer")
    commands = f"""address flush dev cable
        link add bridge type bridge
        link set cable master bridge
        link set outer master bridge up
        link set bridge up
        address add {address}/24 dev inner
        link set inner up"""
    subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)

    queue: collections.deque[tuple[float, int, bytes]] = collections.deque()
    while True:
        timeout = max(0.0, queue[0][0] - time.monotonic()) if queue else None
        for tap in select.select([inner, outer], [], [], timeout)[0]:
            queue.append((time.monotonic() + delay, inner + outer - tap, os.read(tap, FRAME_BYTES_MAX)))
        while queue and queue[0][0] <= time.monotonic():
            _, tap, frame = queue.popleft()
            os.write(tap, frame)


main(sys.argv[1], float(sys.argv[2]) / 1000)
