"""Flushes a page of FILE over and over, until its input ends: what the disk makes anybody wait.

    stalls.py FILE

Prints `stall FROM_NS TO_NS`, of CLOCK_MONOTONIC, for each flush that took long.
"""

import os
import select
import sys
import time

EVERY_S = 0.01
STALL_NS = 20_000_000

file = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY)
while not select.select([sys.stdin], [], [], EVERY_S)[0]:
    from_ns = time.monotonic_ns()
    os.pwrite(file, bytes(4096), 0)
    os.fdatasync(file)
    to_ns = time.monotonic_ns()
    if to_ns - from_ns >= STALL_NS:
        print("stall", from_ns, to_ns, flush=True)
