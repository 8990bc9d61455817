"""Compares the metrics of two clusters, and counts the results."""

import math
import time
from collections.abc import Callable
from dataclasses import dataclass

from samples import Samples
from session import Session
from waiting import TIMEOUT_S

# Both sides count the same batches. This leaves room for one that a follower receives twice.
BYTES_TOLERANCE = 0.02


@dataclass
class Cluster:
    session: Session
    read: Callable[[Samples, int], None]
    # Where each running node serves its metrics.
    ports: list[int]

    def scrape(self) -> Samples:
        samples = Samples()
        for port in self.ports:
            self.read(samples, port)
        return samples


@dataclass
class Check:
    """A condition on Kafka's value and Ottla's. `ours` is Ottla's selector, if that differs."""

    selector: str
    holds: Callable[[float, float], bool]
    ours: str = ""
    is_absent: bool = False

    def evaluate(self, kafka: Samples, ottla: Samples) -> tuple[bool, str]:
        theirs, ours = kafka.total(self.selector), ottla.total(self.ours or self.selector)
        text = f"{self.selector}: Kafka {theirs}, Ottla {ours}"
        if theirs is None or ours is None:
            return self.is_absent and theirs == ours, text
        return self.holds(theirs, ours), text


def equal(selector: str, value: float, ours: str = "") -> Check:
    """Both have the value that the load must cause, so they cannot agree by being out of date."""
    return Check(selector, lambda kafka, ottla: kafka == ottla == value, ours)


def same_bytes(selector: str) -> Check:
    return Check(selector, lambda kafka, ottla: kafka > 0 and math.isclose(kafka, ottla, rel_tol=BYTES_TOLERANCE))


def between(selector: str, low: float, high: float) -> Check:
    return Check(selector, lambda kafka, ottla: low <= kafka <= high and low <= ottla <= high)


def absent(selector: str) -> Check:
    return Check(selector, lambda _kafka, _ottla: False, is_absent=True)


class Comparison:
    def __init__(self, kafka: Cluster, ottla: Cluster) -> None:
        self.kafka, self.ottla = kafka, ottla
        self.sessions = (kafka.session, ottla.session)
        self.passed = self.failed = 0

    def report(self, is_ok: bool, text: str) -> None:
        print("ok" if is_ok else "FAIL", text, flush=True)
        self.passed += is_ok
        self.failed += not is_ok

    def changes(self, holds: Callable[[float], bool], *selectors: str) -> list[Check]:
        """Checks of how much each value has changed since this call."""
        kafka, ottla = self.kafka.scrape(), self.ottla.scrape()

        def check(selector: str) -> Check:
            theirs, ours = kafka.total(selector) or 0, ottla.total(selector) or 0
            return Check(selector, lambda first, second: holds(first - theirs) and holds(second - ours))

        return [check(selector) for selector in selectors]

    def expect(self, *checks: Check, load: Callable[[Session], None] | None = None) -> None:
        """Polls until each check has held, and runs `load` before each poll."""
        pending, deadline, pause = list(checks), time.monotonic() + TIMEOUT_S, 0.2
        while pending:
            if load:
                for session in self.sessions:
                    load(session)
            else:
                time.sleep(pause)
                pause = min(2 * pause, 8)
            is_last = time.monotonic() > deadline
            kafka, ottla = self.kafka.scrape(), self.ottla.scrape()
            for check in pending.copy():
                is_ok, text = check.evaluate(kafka, ottla)
                if is_ok or is_last:
                    self.report(is_ok, text)
                    pending.remove(check)
