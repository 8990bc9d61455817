"""Installs each released chart from git, and upgrades it to this one.

Every chart runs the last release's binary, so these checks cover the steps of a migration, but convert no data.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from checks import expect
from commands import attempt, output_of, run, wait_for
from control_plane import CHART
from kubelet import ZONES, Kubelet
from release import Release
from scenarios import broker_config, expect_failure, expect_members, start_load

# Release 0.1.0 has no chart.
COMMITS = {"0.2.0": "01075c9", "0.3.0": "9bbe448", "0.4.0": "9d890c8", "0.5.0": "e21c2e3f"}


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


def pinned(version: str) -> dict[str, object]:
    return {"image": {"repository": "released", "tag": version}}


def stop_all(release: Release) -> None:
    """The first step of "On Kubernetes" in docs/upgrades/migration.md."""
    pools = f"/apis/apps/v1/namespaces/{release.namespace}/statefulsets"
    release.api.call("DELETE", f"{pools}/ottla", {"propagationPolicy": "Foreground"})
    wait_for("all pods to stop", lambda: not release.api.items(pools) and not release.api.items(f"{release.base}/pods"))


def suite(kubelet: Kubelet) -> Iterator[str]:
    yield "the chart of 0.2.0 upgrades with --reuse-values after a full stop"
    values = pinned("0.2.0") | {"replicas": 1, "quorum": {"bootstrapVoters": 1}}
    values |= {"external": {"enabled": True, "type": "NodePort", "firstNodePort": 31190, "allowUnauthenticated": True}}
    with Release(kubelet, "reuse", values) as release:
        install(release, "0.2.0")
        release.create_topic("orders", 1, 1)
        expect_failure(release.helm("upgrade", CHART, "--reuse-values"), "needs Ottla 0.5")
        stop_all(release)
        output_of(release.helm("upgrade", CHART, "--reuse-values", "--set=image.repository=ottla,image.tag=new"))
        release.await_rollout()
        expect(readiness_route(release), "/servingz", "the route")
        expect(release.nodes("rack"), {0: None}, "racks, which the reused default turns off")
        expect([topic["topic"] for topic in release.ottla("topic", "list")], ["orders"], "topics")

    for version in ("0.3.0", "0.4.0"):
        yield f"the chart of {version} upgrades after a full stop, and its brokers have their records and racks"
        with Release(kubelet, f"upgrades-{version[2]}", pinned(version)) as release, ExitStack() as stack:
            install(release, version)
            release.create_topic("orders", 3, 3)
            load = start_load(stack, {"bootstrap.servers": f"{release.host}:9092"})
            stop_all(release)
            release.upgrade(image={})
            expect_members(release, 3)
            expect(release.nodes("rack"), dict(enumerate(ZONES)), "racks")
            selector = broker_config(release, "replica.selector.class")
            expect(selector.split(".")[-1], "RackAwareReplicaSelector", "the selector")
            load.verify()

    yield "the chart of 0.5.0 upgrades under load, and its brokers keep their racks"
    with Release(kubelet, "previous", pinned("0.5.0")) as release, ExitStack() as stack:
        install(release, "0.5.0")
        racks = release.nodes("rack")
        release.create_topic("orders", 3, 3)
        load = start_load(stack, {"bootstrap.servers": f"{release.host}:9092"})
        expect_failure(release.try_upgrade(image={}, sasl={}), "this release has no SASL")
        release.upgrade(image={})
        expect_members(release, 3)
        expect(release.nodes("rack"), racks, "racks")
        load.verify()
