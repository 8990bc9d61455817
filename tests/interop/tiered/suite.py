"""Follows one cluster from its first upload to its restore. Each check continues from the previous one."""

import functools
import json
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager

import store
import wrong_settings
from checks import expect, expect_true
from confluent_kafka import KafkaError, Producer, TopicPartition
from deployment import (
    NODES,
    OTTLA,
    PASSWORD,
    local_start,
    login,
    member_config,
    metric,
    ottla,
    reassign,
    report,
    state,
    wipe,
)
from ledger import Ledger, Reader, Record, ShareReader, expect_records
from nodes import Nodes
from support import Json, Skipped, run_suite, wait_for
from topics import CLIENT, end_offsets, scan

LONG = bool(os.environ["LONG"])
MIB = 1 << 20
PROTOCOLS = ["classic", "consumer"]
LISTINGS = [
    *("user list", "acl list", "quota list", "schema list", "schema get orders-value"),
    *("config get --topic orders", "config get --topic history", "config get --group shared"),
    "config get --brokers message.max.bytes",
]
ledgers: dict[str, Ledger] = {}
# What the cluster returned before it lost its disks.
listings: dict[str, Json] = {}
consumed: dict[str, list[Record]] = {}


def reads() -> None:
    """evicted transactions are read by offset and by time, under both isolation levels"""
    orders = ledgers["orders"] = Ledger("orders", 2)
    orders.write_transactions(8 if LONG else 2)
    orders.await_eviction()
    orders.verify_times()
    # The first offset is inside an aborted transaction that started in an earlier object.
    for offset in (620, 1000):
        wanted = [record for record in orders.committed() if record.partition == 0 and record.offset >= offset]
        with Reader() as reader:
            expect_records(reader.seek("orders", offset).read(len(wanted)), wanted, f"from offset {offset}")
    orders.verify()


def share_group() -> None:
    """a share group receives each committed, evicted record once"""
    wanted = ledgers["orders"].committed()
    ShareReader.configure("shared")
    with ShareReader("shared", "orders") as member:
        expect_records(member.read(len(wanted)), wanted, "the deliveries")
    consumed["shared"] = wanted


def java() -> None:
    """the Java client reads its evicted transactions by offset, by time and in a share group"""
    done = subprocess.run(os.environ["JAVA_DRIVER"].split(), capture_output=True, text=True, check=False)
    expect_true(done.returncode == 0, done.stdout + done.stderr)


def long_history(topic: str, replicas: int) -> Ledger:
    """Writes 12 MiB, of which the replicas keep at most 3."""
    ledger = ledgers[topic] = Ledger(topic, 1, f"segment.bytes={MIB} local.retention.bytes={MIB}", replicas)
    ledger.write(1200, 10 * 1024)
    for node in state(topic).replicas:
        wait_for(f"the eviction on node {node}", lambda n=node: local_start(n, topic) >= 900)
    return ledger


def traffic(node: int) -> float:
    """Returns the bytes that a node has received from its leaders and from the store."""
    names = ["ottla_replication_received_bytes_total", 'ottla_remote_store_bytes_total{operation="get"']
    return sum(metric(node, name) for name in names)


def expect_only_the_tail(ledger: Ledger, node: int, traffic_before: float) -> None:
    """Also makes the node the leader, and reads the whole history from it."""
    copied = traffic(node) - traffic_before
    expect_true(MIB / 2 < copied < 4 * MIB, f"node {node} received {copied} bytes of a history of 12 MiB")
    expect_true(local_start(node, ledger.topic) >= 900, f"node {node} has evicted records on its disk")
    reassign(ledger.topic, [node, *(one for one in state(ledger.topic).replicas if one != node)])
    ledger.verify()


def wiped_replica() -> None:
    """a wiped node copies only the local tail, and then serves the whole history"""
    ledger = long_history("history", 3)
    nodes.kill(2)
    wipe(3)
    nodes.processes[2] = nodes.spawn(2)
    # Until the node registers, the metadata can still list its former replica as in sync.
    wait_for("the new replica", lambda: local_start(3, "history") > 0 and traffic(3) > MIB / 2)
    nodes.await_healthy()
    expect_only_the_tail(ledger, 3, 0)
    wait_for("the node's vote", lambda: ottla("node can-stop 1"))


def added_replica() -> None:
    """an added replica copies only the local tail, and then serves the whole history"""
    ledger = long_history("grown", 2)
    (node,) = set(NODES) - set(state("grown").replicas)
    before = traffic(node)
    reassign("grown", [*state("grown").replicas, node])
    expect_only_the_tail(ledger, node, before)


def survive(topic: str, outage: AbstractContextManager[None], symptom: str) -> None:
    """`symptom` is the metric that rises when a read meets the outage. No node has the topic in its cache."""
    ledger = ledgers[topic] = Ledger(topic)
    ShareReader.configure(topic)
    evicted = ledger.write(1500)
    ledger.await_eviction()
    leader = state(topic).leader
    survivors = [node for node in NODES if node != leader]

    def await_blocked_reads(among: list[int], before: float) -> None:
        wait_for(symptom, lambda: reader.poll() or member.poll() or sum(metric(n, symptom) for n in among) > before)

    with Reader() as reader, Reader() as tail, ShareReader(topic, "none") as member:
        with outage:
            before = {node: metric(node, symptom) for node in NODES}
            reader.seek(topic, 100)
            member.consumer.subscribe([topic])
            local = ledger.write(100)
            await_blocked_reads([leader], before[leader])
            nodes.kill(leader - 1)
            local += ledger.write(100)
            await_blocked_reads(survivors, sum(before[node] for node in survivors))
            expect_records(tail.seek(topic, len(evicted)).read(len(local)), local, "the local records")
            reader.poll()
            member.poll()
            expect(reader.records + member.records, [], "the records that were read instead of the evicted ones")
            expect([local_start(node, topic) for node in survivors], [len(evicted)] * 2, "the local starts")
        expect_records(reader.read(ledger.sent - 100), ledger.records[100:], "the records after the outage")
        expect_records(member.read(ledger.sent), ledger.records, "the deliveries after the outage")
    nodes.restart(leader - 1)
    ledger.await_eviction()
    ledger.verify()


def frozen_store() -> None:
    """while the store hangs, writes and a failover continue, and consumers keep their positions"""
    survive("frozen", server.frozen(), "ottla_remote_read_cache_misses_total")


def stopped_store() -> None:
    """while the store is down, writes and a failover continue, and consumers keep their positions"""
    survive("stopped", server.stopped(), "ottla_remote_read_failures_total")


def topic_restore() -> None:
    """a deleted topic is restored beside its successor, and accepts new records"""
    ledger = ledgers.pop("frozen")
    ottla("topic delete frozen")
    ottla("topic create frozen")
    wait_for("the deleted topic", lambda: [one["topic"] for one in report("topic restore --dry-run")] == ["frozen"])
    ottla("topic restore frozen --as thawed")
    ledger.topic, ledgers["thawed"] = "thawed", ledger
    ends = {("thawed", 0): ledger.sent, ("frozen", 0): 0}
    wait_for("the restored end", lambda: end_offsets(["thawed", "frozen"]) == ends)
    ledger.write(10)
    ledger.await_eviction()
    ledger.verify()


def group_member(protocol: str, reset: str) -> Reader:
    reader = Reader({"group.id": protocol, "group.protocol": protocol, "auto.offset.reset": reset})
    reader.consumer.subscribe(["orders"])
    return reader


def bucket_ends(restore: Json) -> dict[tuple[str, int], int]:
    topics = [topic for topic in restore["topics"] if topic["records"] in ("tiered", "downloaded")]
    return {(topic["topic"], one["partition"]): one["end_offset"] for topic in topics for one in topic["partitions"]}


def backup() -> None:
    """a dry run finds every record, the users, the ACLs and the quotas in the bucket"""
    for protocol in PROTOCOLS:
        with group_member(protocol, "earliest") as member:
            records = member.read(len(ledgers["orders"].committed()))
            member.consumer.commit(offsets=[TopicPartition("orders", p, 500) for p in (0, 1)], asynchronous=False)
            consumed[protocol] = [record for record in records if record.offset < 500]
    ottla("topic create table -c cleanup.policy=compact")
    ottla("produce table -k :", "a:1\nb:2\n")
    for user in ("admin", "alice"):
        ottla(f"user create {user}", PASSWORD)
    schema = json.dumps({"type": "array", "items": "long"})
    wait_for("the schema's registration", lambda: ottla("schema register orders-value - --type avro", schema))
    ottla("config set --brokers message.max.bytes=2000000")
    ottla("config set --topic orders retention.bytes=1GiB")
    ottla("acl add alice --operation write --topic table")
    # A backup with this last change has the earlier ones.
    ottla("quota set --user alice --producer-byte-rate 10MiB")

    def is_complete() -> bool:
        found = report(f"cluster restore --config {member_config(1)} --dry-run")
        expect([found["metadata"][kind] > 0 for kind in ("credentials", "acls", "quotas")], [True] * 3, "the backup")
        ends = end_offsets([*ledgers, "table", "_schemas", "__consumer_offsets", "__share_group_state"])
        expect({key: bucket_ends(found).get(key, 0) for key in ends}, ends, "the ends in the bucket")
        return True

    wait_for("a complete backup", is_complete)
    listings.update({command: report(command) for command in LISTINGS})


def cluster_restore() -> None:
    """after all disks are wiped, a restore returns every record that the manifests list, at its offset"""
    orders, uploaded = ledgers["orders"], end_offsets(list(ledgers))
    producer = orders.transactional_producer("last")
    # The crash meets uploads in flight, an open transaction, and records that the bucket never gets.
    ledgers["history"].write(100, 10 * 1024)
    with server.frozen():
        orders.write(100)
        producer.begin_transaction()
        orders.aborted.update(orders.send(producer, 10))
        for node in NODES:
            nodes.kill(node - 1)
            wipe(node)
    ends = bucket_ends(report(f"cluster restore --config {member_config(2)}"))
    expect([key for key, end in uploaded.items() if ends[key] < end], [], "partitions that lost uploaded records")
    for node in (2, 1, 3):
        nodes.processes[node - 1] = nodes.spawn(node - 1)
    nodes.await_healthy()
    for topic, ledger in ledgers.items():
        ledger.records = [record for record in ledger.records if record.offset < ends[topic, record.partition]]
        ledger.verify()
    orders.verify_times()
    expect([(one.key(), one.value()) for one in scan("table")], [(b"a", b"1"), (b"b", b"2")], "the compacted topic")


def restored_metadata() -> None:
    """configs, users, ACLs, quotas and schemas are restored, and apply"""
    for command, output in listings.items():
        expect(wait_for(command, lambda c=command: report(c)), output, command)
    producer = Producer(CLIENT | login("alice"))
    errors = []
    for topic in ("table", "orders"):
        producer.produce(topic, "3", "c", on_delivery=lambda error, _: errors.append(error and error.code()))
        producer.flush(90)
    expect(errors, [None, KafkaError.TOPIC_AUTHORIZATION_FAILED], "the results of alice's writes")


def restored_groups() -> None:
    """classic, KIP-848 and share groups resume, and new transactions are uploaded and evicted"""
    orders = ledgers["orders"]
    orders.write_transactions(1)
    orders.await_eviction()
    wanted = orders.committed()
    for protocol in PROTOCOLS:
        earlier = consumed[protocol]
        with group_member(protocol, "error") as member:
            expect_records(earlier + member.read(len(wanted) - len(earlier)), wanted, f"the {protocol} group's records")
    rest = sorted(set(wanted) - set(consumed["shared"]))
    with ShareReader("shared", "orders") as member:
        expect_records(member.read(len(rest)), rest, "the deliveries")


def in_sequence(checks: list[Callable[[], None]]) -> list[Callable[[], None]]:
    """Skips the checks after one that fails, because they would only time out."""
    passed = []

    def guarded(index: int, check: Callable[[], None]) -> None:
        if len(passed) < index:
            raise Skipped("an earlier check failed")
        check()
        passed.append(check)

    return [functools.wraps(check)(functools.partial(guarded, index, check)) for index, check in enumerate(checks)]


CHECKS = [
    *(reads, share_group, java, wiped_replica, added_replica, frozen_store, stopped_store, topic_restore),
    *(backup, cluster_restore, restored_metadata, restored_groups),
]
ONLY_LONG = [java, added_replica, stopped_store]

if __name__ == "__main__":
    CLIENT.update({"reconnect.backoff.max.ms": 200, "retry.backoff.ms": 20, "retry.backoff.max.ms": 200})
    server = store.Server()
    with Nodes([[OTTLA, "server", member_config(node)] for node in NODES]) as nodes:
        scenario = in_sequence([check for check in CHECKS if LONG or check not in ONLY_LONG])
        sys.exit(run_suite(in_sequence(wrong_settings.CHECKS) + scenario, label="tiered"))
