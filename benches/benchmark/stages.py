"""The number of produce requests and their time in each stage, from the metrics of Ottla's nodes."""

import math
import re
import time
import urllib.request
from collections import defaultdict
from http.client import HTTPException

from .results import Metrics

HISTOGRAM = "ottla_produce_stage_seconds"
SCRAPE_TIMEOUT_S = 10
# The totals by stage, and then by "sum" or a bucket's upper bound.
Samples = dict[str, dict[str, float]]


def parse(text: str) -> Samples:
    """Adds up the series that differ in other labels, or come from several nodes."""
    samples: Samples = defaultdict(lambda: defaultdict(float))
    for kind, text_of_labels, value in re.findall(rf"^{HISTOGRAM}_(bucket|sum){{(.*)}} (\S+)", text, re.MULTILINE):
        labels = dict(re.findall(r'(\w+)="([^"]*)"', text_of_labels))
        samples[labels.get("stage", "all")][labels.get("le", kind)] += float(value)
    return samples


def produce_requests(text: str) -> float:
    """The requests of clients. Leaders replicate with other messages."""
    return sum(map(float, re.findall(r'^ottla_requests_total{.*\bapi="Produce".*} (\S+)', text, re.MULTILINE)))


def scrape(urls: list[str]) -> str | None:
    """Returns None unless every node responds."""
    opener, texts = urllib.request.build_opener(urllib.request.ProxyHandler({})), []
    try:
        for url in urls:
            with opener.open(url, timeout=SCRAPE_TIMEOUT_S) as response:
                texts.append(response.read().decode())
    except (OSError, HTTPException):
        return None
    return "\n".join(texts)


def between(before: Samples, after: Samples) -> Metrics:
    """Each stage's metrics, as `stage.NAME.METRIC`. The p99 and the maximum are upper bounds of buckets.

    JSON has no infinity, so a value beyond the last bucket is stored as that bucket's negated bound.
    """
    metrics: Metrics = {}
    for stage, totals in after.items():
        added = {key: total - before.get(stage, {}).get(key, 0) for key, total in totals.items()}
        seconds, count = added.pop("sum", 0), added.get("+Inf", 0)
        buckets = {1000 * float(bound): below for bound, below in added.items() if math.isfinite(float(bound))}
        if count > 0 and buckets:
            found = {"count": count, "mean_ms": 1000 * seconds / count}
            for name, rank in (("p99_ms", 0.99 * count), ("max_ms", count)):
                found[name] = min((bound for bound, below in buckets.items() if below >= rank), default=-max(buckets))
            metrics |= {f"stage.{stage}.{name}": value for name, value in found.items()}
    return metrics


class NodeMetrics:
    """Covers the time from its creation until `stop`."""

    def __init__(self, urls: list[str]) -> None:
        self.urls, self.before, self.started = urls, scrape(urls), time.monotonic()

    def stop(self, seconds: float | None = None) -> Metrics:
        """The requests are divided by `seconds`, or by default by the time that they cover."""
        after, elapsed = scrape(self.urls), time.monotonic() - self.started
        if self.before is None or after is None:
            return {"scrape_failed": True}
        metrics = between(parse(self.before), parse(after))
        if requests := produce_requests(after) - produce_requests(self.before):
            metrics["requests_per_s"] = requests / (seconds or elapsed)
        return metrics
