#!/usr/bin/env python3
"""Stands in for the binary SLOWED_BIN, and stops each of its nodes for a tenth of the time.

It checks that `scripts/compare --against` detects a slowdown on a machine. The clients and the disk continue during a
pause, so it must be far longer than a sync: with pauses of 10 ms, the throughput falls by only about 2 %.
"""

import os
import signal
import sys
import time
from contextlib import suppress

PERIOD_S, PAUSE_S = 1.0, 0.1


def pause_repeatedly(pidfd: int) -> None:
    """Returns when the node has exited. All nodes follow the same clock, so they pause together."""
    with suppress(ProcessLookupError):
        while True:
            time.sleep(PERIOD_S - time.monotonic() % PERIOD_S)
            signal.pidfd_send_signal(pidfd, signal.SIGSTOP)
            time.sleep(PAUSE_S)
            signal.pidfd_send_signal(pidfd, signal.SIGCONT)


def main() -> None:
    binary = os.environ.get("SLOWED_BIN", "")
    if not os.access(binary, os.X_OK):
        sys.exit("error: set SLOWED_BIN to the path of an ottla binary")
    if sys.argv[1:2] in (["server"], ["dev"]) and "--help" not in sys.argv:
        node = os.pidfd_open(os.getpid())
        if os.fork() == 0:
            # An interrupt from the terminal must not leave the node stopped.
            os.setsid()
            pause_repeatedly(node)
            return
    os.execv(binary, [binary, *sys.argv[1:]])


if __name__ == "__main__":
    main()
