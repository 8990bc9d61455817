"""The time that produce requests spend in each stage, from a histogram of Ottla's nodes."""

import math
import re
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


def scrape(urls: list[str]) -> Samples | None:
    """Returns None unless every node responds."""
    opener, texts = urllib.request.build_opener(urllib.request.ProxyHandler({})), []
    try:
        for url in urls:
            with opener.open(url, timeout=SCRAPE_TIMEOUT_S) as response:
                texts.append(response.read().decode())
    except (OSError, HTTPException):
        return None
    return parse("\n".join(texts))


def between(before: Samples | None, after: Samples | None) -> Metrics:
    """Each stage's metrics, as `stage.NAME.METRIC`. The p99 and the maximum are upper bounds of buckets.

    JSON has no infinity, so a value beyond the last bucket is stored as that bucket's negated bound.
    """
    if before is None or after is None:
        return {"scrape_failed": True}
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
