"""Reads Ottla's metrics and Kafka's MBeans into one form, under the names of Strimzi's rules."""

import re
import urllib.request
from collections import defaultdict
from contextlib import suppress

from brokers import HOST
from waiting import TIMEOUT_S

Labels = dict[str, str]


def _get(port: int, path: str) -> list[str]:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{HOST}:{port}{path}", timeout=TIMEOUT_S) as response:
        return response.read().decode().splitlines()


class Samples:
    """The samples of all nodes of a cluster."""

    def __init__(self) -> None:
        self.by_name: dict[str, list[tuple[Labels, float]]] = defaultdict(list)

    def total(self, selector: str) -> float | None:
        """The sum for `NAME LABEL=VALUE…`, or None without a series. An empty value selects a missing label."""
        name, *pairs = selector.split()
        wanted = [pair.split("=") for pair in pairs]
        series = self.by_name.get(name, [])
        values = [value for labels, value in series if all(labels.get(key, "") == text for key, text in wanted)]
        return sum(values) if values else None

    def add_ottla(self, port: int) -> None:
        for line in _get(port, "/metrics/kafka?names=strimzi"):
            self._add_line(line)
        # Strimzi's rules drop the MBeans that these are compared with.
        for path, prefix in (("/metrics/kafka?names=confluent", "kafka_coordinator_"), ("/metrics", "ottla_group")):
            for line in _get(port, path):
                if line.startswith(prefix):
                    self._add_line(line)

    def _add_line(self, line: str) -> None:
        if sample := re.fullmatch(r"(\w+)(\{.*\})? (\S+)", line):
            labels = dict(re.findall(r'(\w+)="([^"]*)"', sample[2] or ""))
            self.by_name[sample[1]].append((labels, float(sample[3])))

    def add_kafka(self, port: int) -> None:
        for line in _get(port, "/"):
            bean, attribute, value = line.split("\t")
            domain, keys = bean.split(":", 1)
            labels = dict(re.findall(r"([^=,]+)=([^,]*)", keys))
            if attribute == "current-state":
                labels["current_state"], value = value, "1"
            kind = labels.pop("type").replace("raft-metrics", "raftmetrics")
            kind = kind.replace("raft-channel-metrics", "raftchannelmetrics")
            if suffix := _suffix(attribute, labels):
                with suppress(ValueError):
                    sample = (labels, float(value))
                    self.by_name[re.sub(r"\W", "_", f"{domain}_{kind}_{suffix}").lower()].append(sample)


def _suffix(attribute: str, labels: Labels) -> str | None:
    """The end of the name for an MBean's attribute, if it is exported. Turns the MBean's keys into labels."""
    name = labels.pop("name", None)
    if name is None:
        return "connections_software" if "clientSoftwareName" in labels else attribute
    if name.endswith("Percent") and attribute in ("Value", "MeanRate"):
        return name.removesuffix("Percent") + "_percent"
    if attribute == "Count":
        return name.removesuffix("PerSec") + "_total" if name.endswith("PerSec") else name + "_count"
    if attribute.endswith("thPercentile"):
        labels["quantile"] = "0." + attribute.removesuffix("thPercentile")
        return name
    return name if attribute == "Value" else None
