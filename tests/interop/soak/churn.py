"""Clients that create state on the nodes and leave again. Each function is one round."""

import logging
import logging.handlers
import random
import socket
import struct
import sys
import threading

from checks import BOOTSTRAP, REPLICAS, Failed, deadline, expect, unique
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from support import wait_for
from topics import CLIENT, create_topic, produce

STEADY = "steady"
RECORDS = [bytes(1000)] * 100


def prepare() -> None:
    admin = AdminClient(CLIENT)
    topic = NewTopic(STEADY, 3, REPLICAS, config={"retention.ms": "60000", "segment.ms": "15000"})
    admin.create_topics([topic])[STEADY].result(60)


def consume(subscription: str, protocol: str) -> str:
    """Reads and commits one record in a new group, and returns the group."""
    group = unique("group")
    settings = {"group.id": group, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    # The client's own log shows whether it or a node caused a failure.
    recent = logging.handlers.BufferingHandler(sys.maxsize)
    logger = logging.getLogger(threading.current_thread().name)
    logger.handlers, logger.propagate = [recent], False
    logger.setLevel(logging.DEBUG)
    diagnosis = {"logger": logger, "debug": "broker,cgrp,protocol"}
    consumer = Consumer(CLIENT | settings | diagnosis | {"client.id": group, "enable.auto.commit": False})
    try:
        consumer.subscribe([subscription])
        check = deadline(120)
        while not (message := consumer.poll(0.5)) or message.error():
            check(f"a record of {subscription} in the {protocol} group {group}")
        consumer.commit(message, asynchronous=False)
    except Failed:
        print(*(record.getMessage() for record in recent.buffer[:500]), sep="\n", file=sys.stderr)
        raise
    finally:
        consumer.close()
    return group


def delete_group(group: str) -> bool:
    """librdkafka does not retry this request if the coordinator has moved."""
    admin = AdminClient(CLIENT)
    try:
        admin.delete_consumer_groups([group])[group].result(60)
    except KafkaException as error:
        # An earlier attempt may have deleted it.
        if error.args[0].name() != "GROUP_ID_NOT_FOUND":
            raise Failed(str(error)) from error
    return True


def topics() -> None:
    topic = create_topic(unique("topic"), 4)
    produce(topic, RECORDS)
    group = consume(topic, "classic")
    admin = AdminClient(CLIENT)
    wait_for(f"the deletion of {group}", lambda: delete_group(group), 120)
    admin.delete_topics([topic])[topic].result(60)


def groups() -> None:
    """Leaves the group to expire."""
    consume(*random.choice([(STEADY, "classic"), (STEADY, "consumer"), (f"^{STEADY}|{unique('none')}", "consumer")]))


def producers() -> None:
    produce(STEADY, RECORDS, random.randrange(3))


def transactions() -> None:
    name = unique("transaction")
    producer = Producer(CLIENT | {"transactional.id": name, "client.id": name})
    consumer = Consumer(CLIENT | {"group.id": name})
    producer.init_transactions(120)
    producer.begin_transaction()
    producer.produce(STEADY, RECORDS[0])
    producer.send_offsets_to_transaction([TopicPartition(STEADY, 0, 0)], consumer.consumer_group_metadata(), 120)
    expect(producer.flush(120), 0, "unsent records")
    random.choice([producer.commit_transaction, producer.abort_transaction])(120)
    consumer.close()


def connections() -> None:
    """Leaves before a request, within one, before the response and after it."""
    for server in BOOTSTRAP.split(","):
        host, port = server.rsplit(":", 1)
        client = unique("client").encode()
        body = struct.pack(">hhih", 18, 0, 1, len(client)) + client  # ApiVersions 0
        request = struct.pack(">i", len(body)) + body
        for sent, waits in [(b"", False), (request[:9], False), (request, False), (request, True)] * 3:
            with socket.create_connection((host, int(port)), timeout=120) as connection:
                connection.sendall(sent)
                if waits:
                    expect(connection.recv(8, socket.MSG_WAITALL)[4:], struct.pack(">i", 1), "the correlation id")


ROUNDS = [topics, groups, producers, transactions, connections]
