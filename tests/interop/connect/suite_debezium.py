"""Apache Kafka Connect with Debezium and exactly-once source support, against three Ottla nodes."""

import sys

from nodes import Nodes
from support import run_suite
from workers import JvmWorker, group_settings, task_owner
from workload import Workload


def debezium_streams_once() -> None:
    """Debezium streams each change once while its worker and then each node are killed"""
    workload, settings = Workload(), group_settings({"value.converter.schemas.enable": "false"})
    config = workload.database.cdc_config({"exactly.once.support": "required"})
    with Nodes() as nodes, JvmWorker(settings) as first, JvmWorker(settings) as second:
        first.create("debezium", config)
        workload.database.await_streaming()
        since = workload.database.wal_position()
        with workload.running():
            workload.await_progress()
            task_owner([first, second], "debezium").kill()
            workload.await_progress()
            for index in range(3):
                nodes.kill(index)
                workload.await_progress()
                nodes.restart(index)
        print(f"     {workload.expect_exactly_once(since)} streamed changes", flush=True)


if __name__ == "__main__":
    sys.exit(run_suite([debezium_streams_once]))
