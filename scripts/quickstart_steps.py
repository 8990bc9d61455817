"""The steps of scripts/quickstart that are written in Python. BOOTSTRAP names the cluster.

Usage: quickstart_steps.py default-ports-are-free | create TOPIC | consume TOPIC GROUP COUNT
"""

import os
import socket
import sys
import time

from confluent_kafka import Consumer, KafkaError, KafkaException
from confluent_kafka.admin import AdminClient, NewTopic

NODES = 3
TIMEOUT_S = 120
# Only warnings and errors from librdkafka.
QUIET = {"log_level": 4}


def default_ports_are_free() -> bool:
    """Whether `ottla dev --nodes 3` can bind its Kafka, HTTP, registry and QUIC ports."""
    tcp, udp = socket.SOCK_STREAM, socket.SOCK_DGRAM
    for first, kind in (9092, tcp), (9644, tcp), (8081, tcp), (9192, udp):
        for port in range(first, first + NODES):
            with socket.socket(type=kind) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == tcp)
                try:
                    probe.bind(("127.0.0.1", port))
                except OSError:
                    return False
    return True


def create(servers: str, name: str) -> str:
    """Creates a topic and returns its name, which gets a number if `name` is taken."""
    admin = AdminClient({"bootstrap.servers": servers, **QUIET})
    brokers = len(admin.list_topics(timeout=TIMEOUT_S).brokers)
    for topic in name, *(f"{name}-{number}" for number in range(2, 1_000)):
        try:
            admin.create_topics([NewTopic(topic, 3, min(brokers, NODES))])[topic].result(TIMEOUT_S)
            return topic
        except KafkaException as error:
            if error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                raise
    sys.exit(f"error: the topics {name} to {topic} all exist; delete one")


def consume(servers: str, topic: str, group: str, wanted: int) -> None:
    """Prints each record's key and value, and commits the offsets."""
    consumer = Consumer(
        {"bootstrap.servers": servers, "group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        | QUIET
    )
    started = last = time.monotonic()
    consumer.subscribe([topic])
    count = quiet = 0
    # Poll a few more times after the last record, to detect duplicates.
    while time.monotonic() < last + TIMEOUT_S and quiet < 5 and count <= wanted:
        messages = consumer.consume(10_000, 0.5)
        if messages:
            last = time.monotonic()
        for message in messages:
            if message.error():
                raise KafkaException(message.error())
            sys.stdout.buffer.write(message.key() + b"\t" + message.value() + b"\n")
        count += len(messages)
        quiet = quiet + 1 if count >= wanted and not messages else 0
    consumer.commit(asynchronous=False)
    consumer.close()
    print(f"{count} records in {1000 * (last - started):.0f} ms, in group {group}", file=sys.stderr)


def main() -> None:
    match sys.argv[1:]:
        case ["default-ports-are-free"]:
            sys.exit(not default_ports_are_free())
        case ["create", topic]:
            print(create(os.environ["BOOTSTRAP"], topic))
        case ["consume", topic, group, count]:
            consume(os.environ["BOOTSTRAP"], topic, group, int(count))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
