"""Committed, aborted and open transactions. Each ID has a topic and a group of the same name."""

import asyncio

from aiokafka import AIOKafkaClient
from aiokafka.protocol.transaction import EndTxnRequest
from checks import BOOTSTRAP, expect
from confluent_kafka import Consumer, Producer, TopicPartition
from fixture import DAY_MS, FACTS, PASSWORD, await_values, ottla, send
from support import wait_for
from topics import CLIENT, create_topic, produce

# The offset that each transaction commits for the group.
OFFSETS = {"committed": 1, "aborted": 2, "open": 3}


def start_producer(name: str, timeout_ms: int = DAY_MS) -> Producer:
    producer = Producer(CLIENT | {"transactional.id": name, "transaction.timeout.ms": timeout_ms})
    producer.init_transactions(90)
    return producer


def write_transactions(name: str, timeout_ms: int = DAY_MS) -> None:
    create_topic(name)
    producer = start_producer(name, timeout_ms)
    with Consumer(CLIENT | {"group.id": name}) as consumer:
        group = consumer.consumer_group_metadata()
    for value, offset in OFFSETS.items():
        producer.begin_transaction()
        send(producer, name, value)
        producer.send_offsets_to_transaction([TopicPartition(name, 0, offset)], group, 90)
        if value == "committed":
            producer.commit_transaction(90)
        elif value == "aborted":
            producer.abort_transaction(90)
    produce(name, [b"plain"])
    FACTS[name] = ottla(f"txn describe {name}")[0]


def write() -> None:
    write_transactions("txn-in-snapshot")
    write_transactions("txn-fenced")


def write_before_crash() -> None:
    write_transactions("txn-in-log")
    write_transactions("txn-expired", 30 * 60_000)


async def commit(name: str) -> int:
    """Sends the EndTxn request of the producer that wrote the fixture, and returns the error code."""
    client = AIOKafkaClient(
        bootstrap_servers=BOOTSTRAP,
        security_protocol="SASL_PLAINTEXT",
        sasl_mechanism="SCRAM-SHA-256",
        sasl_plain_username="admin",
        sasl_plain_password=PASSWORD,
    )
    coordinator = ottla(f"txn describe {name}")[0]["coordinator"]
    try:
        await client.bootstrap()
        request = EndTxnRequest(name, FACTS[name]["producer_id"], FACTS[name]["producer_epoch"], True)
        return (await client.send(coordinator, request)).error_code
    finally:
        await client.close()


def expect_open(name: str) -> None:
    await_values(name, [*OFFSETS, "plain"], "read_uncommitted")
    await_values(name, ["committed"])


def expect_offset(name: str, transaction: str) -> None:
    with Consumer(CLIENT | {"group.id": name}) as consumer:
        expect(consumer.committed([TopicPartition(name, 0)], 90)[0].offset, OFFSETS[transaction], "the group's offset")


def open_transactions_commit() -> None:
    """an open transaction stays hidden until its producer commits it, with its offsets"""
    for name in ("txn-in-snapshot", "txn-in-log"):
        expect_open(name)
        wait_for("the commit", lambda n=name: expect(asyncio.run(commit(n)), 0, "the error of EndTxn") or True)
        await_values(name, ["committed", "open", "plain"])
        expect_offset(name, "open")


def new_producer_aborts() -> None:
    """a new producer aborts the open transaction of its ID, and keeps the producer ID"""
    name = "txn-fenced"
    expect_open(name)
    producer = start_producer(name)
    producer.begin_transaction()
    send(producer, name, "new")
    producer.commit_transaction(90)
    await_values(name, ["committed", "plain", "new"])
    expect_offset(name, "committed")
    expect(ottla(f"txn describe {name}")[0]["producer_id"], FACTS[name]["producer_id"], "the producer ID")


def timeout_aborts() -> None:
    """a transaction whose timeout passed during the outage is aborted"""
    # Distinguishes lost records from a transaction that stays open.
    await_values("txn-expired", [*OFFSETS, "plain"], "read_uncommitted")
    await_values("txn-expired", ["committed", "plain"])
    expect_offset("txn-expired", "committed")


CHECKS = [open_transactions_commit, new_producer_aborts, timeout_aborts]
