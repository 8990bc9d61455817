"""Polls for a condition."""

import time
from collections.abc import Callable

# A guard against a hang. No passing run waits this long.
TIMEOUT_S = 120


def wait_until[T](condition: str, probe: Callable[[], T | None]) -> T:
    """Calls `probe` until it returns a true value, and returns that value."""
    deadline, pause = time.monotonic() + TIMEOUT_S, 0.002
    while not (result := probe()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out after {TIMEOUT_S} s waiting until {condition}")
        time.sleep(pause)
        pause = min(2 * pause, 0.2)
    return result
