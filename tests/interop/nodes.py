"""Kills and restarts the nodes that a suite's `run` has prepared."""

import os
import signal
import subprocess
from typing import Self

from checks import expect, unique
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from support import WORK, spawn, wait_for
from topics import CLIENT, create_topic


class Nodes:
    """The Ottla nodes, indexed from 0. They run for the length of the `with` block."""

    def __init__(self, commands: list[list[str]] | None = None) -> None:
        self.commands = commands or [line.split() for line in os.environ["NODE_COMMAND_LINES"].splitlines()]
        self.processes = [self.spawn(index) for index in range(len(self.commands))]

    def __enter__(self) -> Self:
        self.await_healthy()
        create_topic(unique("probe"), len(self.commands))
        return self

    def __exit__(self, *_: object) -> None:
        for index in range(len(self.commands)):
            self.kill(index)

    def spawn(self, index: int) -> subprocess.Popen[bytes]:
        return spawn(self.commands[index], WORK / f"node-{index + 1}.log")

    def kill(self, index: int) -> None:
        self.processes[index].kill()
        self.processes[index].wait()

    def stop(self, index: int) -> None:
        """Requests a controlled shutdown and waits for it."""
        self.processes[index].terminate()
        expect(self.processes[index].wait(120), 0, f"the exit status of node {index + 1}")

    def restart(self, index: int) -> None:
        self.processes[index] = self.spawn(index)
        self.await_healthy()

    def signal_all(self, number: signal.Signals) -> None:
        for process in self.processes:
            process.send_signal(number)

    def await_healthy(self) -> None:
        """Waits until every node is registered and every replica is in sync."""
        admin = AdminClient(CLIENT)

        def probe() -> bool:
            try:
                metadata = admin.list_topics(timeout=5)
            except KafkaException:
                return False
            expect(len(metadata.brokers), len(self.commands), "registered nodes")
            partitions = [one for topic in metadata.topics.values() for one in topic.partitions.values()]
            return all(len(one.isrs) == len(one.replicas) for one in partitions)

        wait_for("a healthy cluster", probe, 180)
