"""Transactions to an Iceberg table, while workers and nodes fail, commit responses are lost and PyIceberg appends.

The first check injects the faults. The others examine its outcome, so a filter must not exclude it.
"""

import itertools
import json
import os
import signal
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pyarrow
from checks import expect, expect_true, unique
from confluent_kafka import KafkaException, Producer
from lakes import Lake, LossyCatalog
from nodes import Nodes
from pyiceberg.exceptions import CommitFailedException
from support import run_suite, wait_for
from topics import CLIENT, create_topic, scan
from workers import Worker, group_settings, task_owner

ROUNDS = int(os.environ.get("FAULT_ROUNDS", "2"))
PARTITIONS = 4


class Pipeline:
    """Three nodes, two workers and a sink with two tasks."""

    def __init__(self, stack: ExitStack) -> None:
        self.nodes = stack.enter_context(Nodes())
        settings = group_settings()
        self.workers = [stack.enter_context(Worker(settings)) for _ in range(2)]
        self.proxy = stack.enter_context(LossyCatalog.serve())
        self.lake, self.topic = Lake("rest"), create_topic(unique("events"), PARTITIONS)
        self.stopping = threading.Event()
        self.foreign: list[dict] = []
        self.writers: list[Future] = []

    def faults_are_survived(self) -> None:
        """the sink continues after killed workers and nodes, and after a worker is paused beyond its session"""
        config = self.lake.sink_config(self.topic) | {"tasks.max": "2", "ottla.column.offset": "offset"}
        self.workers[0].create("sink", config | self.proxy | {"iceberg.control.commit.interval-ms": "1000"})
        with ThreadPoolExecutor() as pool:
            try:
                self.writers.append(pool.submit(self.write_transactions))
                self.lake.await_rows(1)
                self.writers.append(pool.submit(self.append_with_pyiceberg))
                for _ in range(ROUNDS):
                    self.interrupt_worker(Worker.kill, Worker.start)
                    self.interrupt_worker(
                        lambda it: it.process.send_signal(signal.SIGSTOP),
                        lambda it: it.process.send_signal(signal.SIGCONT),
                    )
                    for index in range(3):
                        self.nodes.kill(index)
                        self.await_progress()
                        self.nodes.restart(index)
            finally:
                self.stopping.set()
        for writer in self.writers:
            writer.result()
        self.workers[0].await_state("sink")

    def interrupt_worker(self, interrupt: Callable[[Worker], object], restore: Callable[[Worker], object]) -> None:
        """Every partition advances in between, so the other worker has taken over."""
        worker = task_owner(self.workers, "sink")
        interrupt(worker)
        self.await_progress()
        restore(worker)
        self.await_progress()

    def await_progress(self) -> None:
        """Waits until each partition has a row in the table that the topic did not have before."""
        newest = max((json.loads(record.value())["n"] for record in scan(self.topic, tail=20)), default=0)

        def probe() -> bool:
            expect([writer.result() for writer in self.writers if writer.done()], [], "writers that ended")
            found = self.lake.table().scan(f"n > {newest}", ("partition",)).to_arrow()
            return len(set(found["partition"].to_pylist())) == PARTITIONS

        wait_for("new rows of every partition", probe, 300)

    def write_transactions(self) -> None:
        """Aborts every third transaction."""
        producer = Producer(CLIENT | {"transactional.id": unique("writer")})
        producer.init_transactions()
        for n in itertools.count(1):
            if self.stopping.wait(0.2):
                return
            producer.begin_transaction()
            try:
                for partition in range(PARTITIONS):
                    value = {"n": n, "partition": partition, "aborted": n % 3 == 0}
                    producer.produce(self.topic, json.dumps(value), partition=partition)
                producer.flush()
                (producer.abort_transaction if n % 3 == 0 else producer.commit_transaction)()
            except KafkaException as error:
                if not error.args[0].txn_requires_abort():
                    raise
                producer.abort_transaction()

    def append_with_pyiceberg(self) -> None:
        while not self.stopping.wait(3):
            row = {"n": -1 - len(self.foreign)}
            with suppress(CommitFailedException):
                self.lake.table().append(pyarrow.Table.from_pylist([row]))
                self.foreign.append(row)

    def each_committed_offset_is_stored_once(self) -> None:
        """the table has each committed record and each row of the second writer once, and no aborted record"""
        rows = [json.loads(record.value()) | {"offset": record.offset()} for record in scan(self.topic)]
        everything = sum(1 for _ in scan(self.topic, "read_uncommitted"))
        counts = {"aborted records": everything - len(rows), "lost responses": LossyCatalog.lost}
        counts |= {"rows of the second writer": len(self.foreign), "committed records": len(rows)}
        expect_true(all(counts.values()) and not any(row["aborted"] for row in rows), f"the workload had {counts}")
        self.lake.expect_rows(rows + self.foreign)
        print(f"     {counts}", flush=True)

    def workers_stop_in_order(self) -> None:
        """the workers stop on SIGTERM and have never panicked"""
        expect([worker.stop() for worker in self.workers], [0, 0], "exit statuses")
        expect([worker.id for worker in self.workers if "panicked" in worker.log.read_text()], [], "panics")


def main() -> int:
    with ExitStack() as stack:
        it = Pipeline(stack)
        return run_suite([it.faults_are_survived, it.each_committed_offset_is_stored_once, it.workers_stop_in_order])


if __name__ == "__main__":
    sys.exit(main())
