"""Installs each released chart from git, and upgrades it to this one with unchanged values."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from checks import expect
from commands import attempt, output_of, run
from control_plane import CHART
from kubelet import ZONES, Kubelet
from release import Release
from scenarios import broker_config, expect_members, start_load

# Release 0.1.0 has no chart.
COMMITS = {"0.2.0": "01075c9", "0.3.0": "9bbe448", "0.4.0": "9d890c8"}
PINNED = {"image": {"repository": "released", "tag": "0.3.0"}}


def has_history() -> bool:
    return all(attempt("git", "-C", CHART, "cat-file", "-e", commit).returncode == 0 for commit in COMMITS.values())


def install(release: Release, version: str) -> None:
    chart: Path = release.kubelet.work / f"chart-{version}"
    chart.mkdir()
    run("git", "-C", CHART, "archive", f"--output={chart}.tar", COMMITS[version], ".")
    run("tar", "--extract", f"--file={chart}.tar", f"--directory={chart}")
    output_of(release.helm("install", chart, values=release.values))
    release.await_rollout()


def readiness_route(release: Release) -> str:
    return str(release.pod(0).spec["containers"][0]["readinessProbe"]["httpGet"]["path"])


def suite(kubelet: Kubelet) -> Iterator[str]:
    yield "the chart of 0.2.0 upgrades with --reuse-values and a pinned image"
    values = PINNED | {"replicas": 1, "quorum": {"bootstrapVoters": 1}}
    values |= {"external": {"enabled": True, "type": "NodePort", "firstNodePort": 31190, "allowUnauthenticated": True}}
    with Release(kubelet, "reuse", values) as release:
        install(release, "0.2.0")
        release.create_topic("orders", 1, 1)
        output_of(release.helm("upgrade", CHART, "--reuse-values"))
        release.await_rollout()
        expect(readiness_route(release), "/readyz", "the route")
        expect(release.nodes("rack"), {0: None}, "racks, which the reused default turns off")
        expect([topic["topic"] for topic in release.ottla("topic", "list")], ["orders"], "topics")

    yield "the chart of 0.3.0 upgrades under load, and its brokers gain racks"
    with Release(kubelet, "upgrades", PINNED) as release, ExitStack() as stack:
        install(release, "0.3.0")
        expect(set(release.nodes("rack").values()), {None}, "racks before")
        release.create_topic("orders", 3, 3)
        load = start_load(stack, {"bootstrap.servers": f"{release.host}:9092"})
        release.upgrade(image={})
        expect_members(release, 3)
        expect(readiness_route(release), "/servingz", "the route")
        expect(release.nodes("rack"), dict(enumerate(ZONES)), "racks")
        expect(broker_config(release, "replica.selector.class").split(".")[-1], "RackAwareReplicaSelector", "the selector")
        load.verify()

    yield "the chart of 0.4.0 upgrades under load, and its brokers keep their racks"
    values = {"image": {"repository": "released", "tag": "0.4.0"}}
    with Release(kubelet, "previous", values) as release, ExitStack() as stack:
        install(release, "0.4.0")
        racks = release.nodes("rack")
        release.create_topic("orders", 3, 3)
        load = start_load(stack, {"bootstrap.servers": f"{release.host}:9092"})
        release.upgrade(image={})
        expect_members(release, 3)
        expect(release.nodes("rack"), racks, "racks")
        load.verify()
