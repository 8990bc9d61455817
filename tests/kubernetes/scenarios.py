"""Installs the chart and operates the cluster as docs/kubernetes/setup.md describes."""

import json
import os
import signal
import ssl
from contextlib import ExitStack

from checks import expect, expect_true
from commands import attempt, output_of, wait_for
from control_plane import ApiError
from kubelet import ZONES
from load import Load
from network import GATEWAY, HOSTNAME_ANNOTATION
from release import Release


def expect_members(release, count, voters=None):
    expect(release.nodes("state"), dict.fromkeys(range(count), "there"), "brokers")
    wait_for(f"{voters or count} voters", lambda: release.voters() == list(range(voters or count)))
    expect(len(release.ottla("quorum", "describe")["members"]), count, "quorum members")


def expect_failure(result, text):
    expect_true(result.returncode != 0 and text in result.stderr, f"no failure with {text!r}: {result.stderr}")


def expect_logged(pod, text):
    expect_true(text in pod.log.read_text(), f"{pod.name} did not log {text!r}")


def broker_config(release, key):
    return release.ottla("config", "get", "--broker", 0, key)[0]["value"]


def start_load(stack, settings):
    load = Load(settings, "orders")
    stack.callback(load.stop)
    load.await_progress()
    return load


def evict(release, node):
    """Returns whether the disruption budget permits the eviction."""
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"ottla-{node}"}}
    try:
        release.api.call("POST", f"{release.base}/pods/ottla-{node}/eviction", eviction)
    except ApiError as error:
        expect(error.status, 429, "the status of a rejected eviction")
        return False
    return True


def scaling(kubelet):
    yield "three pods form a cluster"
    values = {
        "resources": {"requests": {"memory": "512Mi"}, "limits": {"memory": "512Mi"}},
        "extraConfig": {"ottla.balancer.check.interval.seconds": 3, "log.retention.bytes": 1 << 40},
    }
    with Release(kubelet, "scaling", values) as release, ExitStack() as stack:
        release.upgrade()
        expect_members(release, 3)
        release.create_topic("orders", 10, 3)
        load = start_load(stack, {"bootstrap.servers": f"{release.host}:9092"})

        yield "racks, memory bounds and extraConfig apply"
        expect(release.nodes("rack"), dict(enumerate(ZONES)), "racks")
        expect(broker_config(release, "queued.max.request.bytes"), str(100 << 20), "lowered for the memory limit")
        expect(broker_config(release, "socket.request.max.bytes"), str(100 << 20), "not lowered")
        expect(broker_config(release, "log.retention.bytes"), str(1 << 40), "a large number")

        yield "growing to 5 adds brokers and voters, and restarts no pod"
        first = release.addresses(3)
        release.upgrade(replicas=5)
        expect_members(release, 5)
        expect(release.addresses(3), first, "the first pods' addresses")
        wait_for("replicas on the new brokers", lambda: all(release.nodes("replicas").values()))
        load.await_progress()

        yield "a config change restarts pod by pod, with new addresses and no drain"
        yield from rolling_restart(release, load)
        yield from shrinking(release, load)

        yield "growing again reuses the old volumes"
        release.upgrade(replicas=5)
        expect_members(release, 5)
        expect_logged(release.pod(4), "node 4 was removed from the cluster")
        wait_for("replicas on the returned brokers", lambda: all(release.nodes("replicas").values()))
        load.await_progress()

        yield "a rollback to 3 drains too"
        revision = release.api.items(f"{release.base}/secrets?labelSelector=owner%3Dhelm,status%3Ddeployed")[0]
        output_of(release.helm("rollback", int(revision["metadata"]["labels"]["version"]) - 1))
        release.await_rollout()
        expect_members(release, 3)

        yield "every acknowledged record is read back"
        load.verify()
        exits = {status for pod in kubelet.pods_of("scaling") if pod.name[-2] == "-" for status in pod.exits}
        expect(exits, {0}, "the brokers' exit statuses")


def rolling_restart(release, load):
    old = [release.pod(node) for node in range(5)]
    expect(release.ottla("node", "can-stop", 4, "--wait", "1m")["safe"], True, "the check of the first pod to stop")
    release.upgrade(extraConfig=release.values["extraConfig"] | {"num.partitions": 2})
    new = [release.pod(node) for node in range(5)]
    expect({pod.sandbox.address for pod in old} & set(release.addresses(5)), set(), "reused addresses")
    for node in range(4):
        expect_true(new[node + 1].ready_at < old[node].stopping_at, f"node {node} stopped before node {node + 1} was ready")
    expect(broker_config(release, "num.partitions"), "2", "the new setting")
    expect_members(release, 5)
    expect_logged(release.pod("drain"), "brokers to remove: none")
    for pod in new:
        expect(list(pod.volumes["data"].glob("removed-*")), [], "metadata stores that were moved aside")
    load.await_progress()

    yield "the startup probe fails while a broker is out of sync"
    broker = int(new[4].container.first_process())
    probe = ["env", "POD_NAME=ottla-4", "CATCH_UP_SECONDS=86400", *new[4].spec["containers"][0]["startupProbe"]["exec"]["command"]]
    os.kill(broker, signal.SIGSTOP)
    wait_for("the probe to fail", lambda: "node 4 has not caught up" in new[0].container.execute(probe).stderr)
    os.kill(broker, signal.SIGCONT)
    wait_for("the probe to pass", lambda: new[0].container.execute(probe).returncode == 0)
    release.await_rollout()

    yield "the disruption budget permits one eviction at a time"
    wait_for("the first eviction", lambda: evict(release, 1))
    expect(evict(release, 2), False, "a second eviction")
    wait_for("a new pod", lambda: release.pod(1) is not new[1])
    release.await_rollout()
    expect_members(release, 5)


def shrinking(release, load):
    yield "a drain that fails stops the upgrade"
    release.create_topic("wide", 1, 5)
    before = release.addresses(5)
    expect_failure(release.try_upgrade(replicas=3), "pre-upgrade")
    expect_logged(release.pod("drain"), "no other node can host")
    expect(release.statefulset()["spec"]["replicas"], 5, "replicas")
    expect(release.addresses(5), before, "addresses")
    expect_members(release, 5)
    release.ottla("topic", "delete", "wide")

    yield "shrinking to 3 drains and unregisters two brokers"
    # Without a drain, the replicated topic would survive, but not this one.
    release.create_topic("unreplicated", 5, 1, "--config", "min.insync.replicas=1")
    release.ottla("topic", "pin", "unreplicated:0,1", "--replicas", 4)
    load.topics.append("unreplicated")
    load.await_progress()
    release.upgrade(replicas=3, scaling={"throttle": "20MiB"})
    expect_members(release, 3)
    expect(sum(release.nodes("replicas").values()), 10 * 3 + 5, "replicas on the remaining brokers")
    load.await_progress()


def secure(kubelet):
    yield "a cluster with TLS, SASL and load balancers forms"
    host = "kafka-{id}.example.test"
    values = {
        "tls": {"enabled": True, "existingSecret": "tls"},
        "sasl": {},
        "rack": {"enabled": True, "lookupImage": "kubectl"},
        "external": {
            "enabled": True, "host": host, "annotations": {HOSTNAME_ANNOTATION: host}, "externalTrafficPolicy": "Local",
            "bootstrap": {"enabled": True, "annotations": {HOSTNAME_ANNOTATION: "kafka.example.test"}},
        },
    }
    with Release(kubelet, "secure", values) as release, ExitStack() as stack:
        ca = release.create_tls_secret("*.example.test") / "ca.crt"
        release.upgrade()
        expect_members(release, 3)
        expect(release.nodes("rack"), dict(enumerate(ZONES)), "racks from the Node objects")

        yield "an external client logs in, and is given external addresses"
        password = release.pod(0).data_of("secrets", "ottla-superuser")["password"]
        settings = {
            "bootstrap.servers": "kafka.example.test:9094", "security.protocol": "SASL_SSL", "ssl.ca.location": str(ca),
            "sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "admin", "sasl.password": password,
        }
        release.create_topic("orders", 4, 3)
        load = start_load(stack, settings)
        brokers = load.producer.list_topics(timeout=120).brokers.values()
        expect({(broker.host, broker.port) for broker in brokers}, {(host.format(id=node), 9094) for node in range(3)}, "addresses")

        yield "a wrong password is rejected"
        file = ca.with_name("wrong.properties")
        file.write_text("".join(f"{key}={value}\n" for key, value in (settings | {"sasl.password": "wrong"}).items()))
        expect_failure(attempt(kubelet.images["ottla"] / "bin/ottla", "topic", "list", "--command-config", file), "rejected")

        yield "by default, neither listener admits a client without a login"
        for servers in (f"{release.host}:9092", settings["bootstrap.servers"]):
            file.write_text(f"bootstrap.servers={servers}\nsecurity.protocol=SSL\nssl.ca.location={ca}\n")
            result = attempt(kubelet.images["ottla"] / "bin/ottla", "topic", "list", "--command-config", file, "--timeout=10s")
            expect_failure(result, "SASL")

        yield "an upgrade does not turn the authorizer off unasked"
        for sasl in ({"enabled": False}, {"authorizer": False}):
            expect_failure(release.try_upgrade(sasl=sasl), "this release has an authorizer")

        yield "the hooks scale a secured cluster, and the secrets stay the same"
        release.upgrade(replicas=4)
        # A fourth voter would give one zone half of the votes.
        expect_members(release, 4, voters=3)
        release.upgrade(replicas=3)
        expect_members(release, 3)
        load.verify()

        yield "no log has a secret"
        key = release.pod(0).data_of("secrets", "ottla-cluster")["cluster.secret"].split(".")[2]
        for pod in kubelet.pods_of("secure"):
            expect_true(not any(secret in pod.log.read_text() for secret in (key, password)), f"{pod.name} logged a secret")


def single(kubelet):
    yield "one pod with client certificates and a node port serves"
    values = {
        "replicas": 1,
        "quorum": {"bootstrapVoters": 1},
        "rack": {"enabled": False},
        "tls": {"enabled": True, "existingSecret": "tls", "clientAuth": "required", "keystoreKey": "tls-combined.pem"},
        "external": {"enabled": True, "type": "NodePort"},
    }
    with Release(kubelet, "single", values) as release:
        release.create_tls_secret()
        release.upgrade()
        release.ottla("topic", "create", "orders")
        advertised = broker_config(release, "advertised.listeners")
        expect_true(advertised.endswith(f",EXTERNAL://{GATEWAY}:31090"), advertised)

        yield "the bootstrap voters cannot change"
        expect_failure(release.try_upgrade(replicas=3, quorum={"bootstrapVoters": 3}), "cannot change after installation")

        yield "one pod grows to two"
        release.upgrade(replicas=2)
        expect_members(release, 2)

        yield "a cluster that is down cannot shrink, but an upgrade repairs it"
        output_of(release.try_upgrade("--no-hooks", extraConfig={"log.retension.ms": 1}))
        wait_for("the invalid key's error", lambda: "did you mean log.retention.ms" in release.pod(1).log.read_text())
        release.api.call("DELETE", f"{release.base}/pods/ottla-0")
        wait_for("the cluster to be down", lambda: "did you mean" in release.pod(0).log.read_text())
        expect_failure(release.try_upgrade(replicas=1), "pre-upgrade")
        expect_logged(release.pod("drain"), "the cluster does not respond; no pod was removed")
        output_of(release.try_upgrade())
        release.await_rollout()

        yield "a new installation finds the old secret and data"
        output_of(release.helm("uninstall"))
        wait_for("the pods to stop", lambda: not release.api.items(f"{release.base}/pods"))
        release.upgrade()
        expect([topic["topic"] for topic in release.ottla("topic", "list")], ["orders"], "topics")


def connect(kubelet):
    yield "two workers join a cluster with TLS and SASL"
    values = {
        "replicas": 1,
        "quorum": {"bootstrapVoters": 1},
        "tls": {"enabled": True, "existingSecret": "tls"},
        "sasl": {"enabled": True},
        "connect": {"enabled": True},
    }
    with Release(kubelet, "connect", values) as release:

        def ready_workers():
            return [pod for pod in kubelet.pods_of("connect", "ottla-connect-") if pod.ready_at and not pod.deleted.is_set()]

        def tasks_run_on(pods):
            result = release.pod(0).container.execute(["ottla", "connect", "describe", "demo", "--output=json"])
            tasks = json.loads(result.stdout)["tasks"] if result.returncode == 0 else []
            busy = {task["worker_id"] for task in tasks if task["metrics"] and task["metrics"]["records"]}
            return busy == {f"{pod.sandbox.address}:8083" for pod in pods}

        release.create_tls_secret("ottla-connect.connect.svc.cluster.local")
        release.upgrade()
        wait_for("two ready workers", lambda: len(ready_workers()) == 2)

        yield "a connector runs on both, and each reports the other's metrics"
        config = ["connector.class=DatagenConnector", "kafka.topic=demo", "quickstart=orders", "tasks.max=4"]
        release.ottla("connect", "create", "--name=demo", *(f"--set={entry}" for entry in config))
        wait_for("records from both workers", lambda: tasks_run_on(ready_workers()))

        yield "the broker and the workers load a certificate from a new CA"
        pods = [release.pod(0), *ready_workers()]
        renewed = release.create_tls_secret("ottla-connect.connect.svc.cluster.local") / "tls.crt"
        for pod in pods:
            pod.update_volumes()
        addresses = [(pod.sandbox.address, port) for pod, port in zip([pods[0], *pods], (9644, 9092, 8083, 8083), strict=True)]
        wait_for("the new certificate", lambda: set(map(ssl.get_server_certificate, addresses)) == {renewed.read_text()})

        # The moved tasks open new connections, so the worker must trust the new CA.
        yield "the remaining worker takes over, and the broker keeps running"
        broker = release.pod(0)
        release.upgrade(connect={"enabled": True, "replicas": 1})
        wait_for("one worker with all tasks", lambda: len(ready_workers()) == 1 and tasks_run_on(ready_workers()))
        expect_true(release.pod(0) is broker, "the broker was restarted")
        wait_for("the worker's reload", lambda: "reloaded a client's TLS files" in ready_workers()[0].log.read_text())


def sql(kubelet):
    yield "two SQL servers join a cluster with TLS and SASL"
    values = {
        "replicas": 1,
        "quorum": {"bootstrapVoters": 1},
        "tls": {"enabled": True, "existingSecret": "tls"},
        "sasl": {"enabled": True},
        "sql": {"enabled": True},
    }
    with Release(kubelet, "sql", values) as release:

        def ready_servers():
            return [pod for pod in kubelet.pods_of("sql", "ottla-sql-") if pod.ready_at and not pod.deleted.is_set()]

        def run(text):
            return release.pod(0).container.execute(["ottla", "sql", "--output=json", "--execute", text])

        def total_is(expected):
            return run("SELECT total FROM totals;").stdout.split() == [f'{{"TOTAL":{expected}}}']

        release.create_tls_secret("ottla-sql.sql.svc.cluster.local")
        release.upgrade()
        wait_for("two ready servers", lambda: len(ready_servers()) == 2)

        yield "a persistent query keeps its state when a server is removed"
        created = run("""
            SET 'auto.offset.reset' = 'earliest';
            CREATE STREAM orders (item STRING KEY, amount INT) WITH (KAFKA_TOPIC='orders', VALUE_FORMAT='JSON', PARTITIONS=2);
            CREATE TABLE totals AS SELECT item, SUM(amount) AS total FROM orders GROUP BY item;
            INSERT INTO orders VALUES ('tea', 2);
        """)
        expect(created.returncode, 0, created.stderr)
        wait_for("the first total", lambda: total_is(2))
        release.upgrade(sql={"enabled": True, "replicas": 1})
        wait_for("one server", lambda: len(ready_servers()) == 1 and total_is(2))
        expect(run("INSERT INTO orders VALUES ('tea', 3);").returncode, 0, "the status of the insert")
        wait_for("the second total", lambda: total_is(5))
