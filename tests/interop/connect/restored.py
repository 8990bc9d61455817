"""Sinks across a restore of their cluster."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

from checks import Failed, expect, expect_true, unique
from lakes import Lake
from storage import Directory
from support import WORK, Json, free_port, spawn, wait_for
from workers import FILE_SINK, FILES, STRING_CONVERTER, Worker, group_settings

TOPIC = "orders"


class Node:
    """A cluster of one node, whose object store is a directory."""

    def __init__(self) -> None:
        self.home, self.address = WORK / unique("restored"), f"127.0.0.1:{free_port()}"
        self.bucket, self.config = self.home / "bucket", self.home / "node.properties"
        self.bucket.mkdir(parents=True)
        self.offline("cert", "secret", "--file", str(self.home / "secret"))
        settings = {
            "node.id": 1,
            "log.dirs": self.home / "data",
            "listeners": f"PLAINTEXT://{self.address}",
            "ottla.cluster.listener": f"127.0.0.1:{free_port()}",
            "ottla.http.listener": "",
            "ottla.bootstrap.voters": 1,
            "ottla.cluster.secret.file": self.home / "secret",
            "ottla.remote.url": f"file://{self.bucket}",
            "ottla.remote.encryption.key": "a key that protects nothing outside this test",
            "ottla.remote.upload.interval.ms": 100,
            "ottla.remote.backup.interval.ms": 100,
            "remote.log.manager.task.interval.ms": 100,
            "offsets.topic.num.partitions": 1,
            "transaction.state.log.num.partitions": 1,
            "group.initial.rebalance.delay.ms": 0,
        }
        self.config.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        self.start()

    @staticmethod
    def offline(*arguments: str, text: str = "") -> str:
        command = [os.environ["OTTLA_BIN"], *arguments]
        result = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
        if result.returncode:
            raise Failed(f"{arguments}: {result.stderr}")
        return result.stdout

    def ottla(self, *arguments: str, text: str = "") -> str:
        return self.offline("--bootstrap-server", self.address, *arguments, text=text)

    def start(self) -> None:
        self.process = spawn([os.environ["OTTLA_BIN"], "server", str(self.config)], self.home / "log")
        wait_for("the node", lambda: self.ottla("--output", "json", "topic", "list"))

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def produce(self, rows: list[Json]) -> None:
        self.ottla("produce", TOPIC, text="".join(f"{json.dumps(row)}\n" for row in rows))

    def restore(self, *options: str) -> Json:
        return json.loads(self.offline("cluster", "restore", "--config", str(self.config), "-o", "json", *options))

    def replace(self, bucket: Path) -> None:
        """Loses the node's files, and restores them from a copy of its bucket."""
        self.kill()
        shutil.rmtree(self.home / "data")
        shutil.rmtree(self.bucket)
        bucket.rename(self.bucket)
        self.restore("--force", self.restore("--dry-run")["force_token"])
        self.start()

    def copy_bucket(self) -> Path:
        """Returns the bucket of a cluster that uploads nothing more."""
        self.process.send_signal(signal.SIGSTOP)
        copy = Path(shutil.copytree(self.bucket, self.home / "earlier"))
        self.process.send_signal(signal.SIGCONT)
        return copy

    def uploaded(self, name: str = TOPIC) -> list[int]:
        topics = [topic for topic in self.restore("--dry-run")["topics"] if topic["topic"] == name]
        return [partition["end_offset"] for topic in topics for partition in topic["partitions"]]


def a_restore_of_the_groups_offsets_is_reported() -> None:
    """a sink without offsets of its own reports a restore that has moved its group back with the log"""
    node, file, rows = Node(), FILES / unique("restored"), [{"n": n} for n in range(6)]
    settings = group_settings({"bootstrap.servers": node.address, "status.storage.partitions": "1"})
    config = {"connector.class": FILE_SINK, "topics": TOPIC, "file": str(file), "value.converter": STRING_CONVERTER}

    def expect_stored(count: int) -> None:
        wait_for(f"{count} lines", lambda: file.exists() and len(file.read_text().splitlines()) == count)

    def is_uploaded(topic: str) -> bool:
        count = len(node.ottla("consume", topic, "--from-beginning", "--until-end", "-o", "json").splitlines())
        return sum(node.uploaded(topic)) >= count

    try:
        node.ottla("topic", "create", TOPIC, "--partitions", "1", "--config", "remote.storage.enable=true")
        node.produce(rows[:2])
        with Worker(settings) as worker:
            worker.create("file", config)
            expect_stored(2)
            worker.stop()
        for topic in (TOPIC, settings["status.storage.topic"]):
            wait_for(f"the upload of {topic}", lambda it=topic: is_uploaded(it))
        earlier = node.copy_bucket()
        node.produce(rows[2:4])
        with Worker(settings) as worker:
            expect_stored(4)
            expect(worker.ok("GET", "/connectors/file/problems")["problems"], [], "the problems before the restore")

        node.replace(earlier)
        node.produce(rows[4:])
        with Worker(settings) as worker:
            wait_for("the last row", lambda: json.dumps(rows[-1]) in file.read_text())
            [problem] = worker.ok("GET", "/connectors/file/problems")["problems"]
            expect_true("as after a restore" in problem["message"] and TOPIC in problem["message"], str(problem))
    finally:
        node.kill()


def sinks_continue_after_a_restore() -> None:
    """after a restore loses records that they have, the Iceberg and S3 sinks store the new ones at those offsets"""
    lake, directory, node = Lake("rest"), Directory("json"), Node()
    rows = [{"n": n} for n in range(28)]
    plain = {"value.converter.schemas.enable": "false", "value.converter": lake.sink_config(TOPIC)["value.converter"]}
    configs = {"lake": lake.sink_config(TOPIC), directory.name: directory.sink_config(TOPIC, 1) | plain}

    def start_sinks() -> Worker:
        worker = Worker(group_settings({"bootstrap.servers": node.address})).start()
        workers.append(worker)
        for name, config in configs.items():
            worker.create(name, config)
        return worker

    def expect_stored(count: int) -> None:
        wait_for(f"{count} rows in the table", lambda: lake.count() >= count)
        lake.expect_rows(rows[:count])
        wait_for(f"{count} objects", lambda: len(directory.paths()) >= count)
        expect(sorted(row["n"] for row in directory.rows()), list(range(count)), "the rows of the objects")

    workers: list[Worker] = []
    backup = node.home / "backup"
    backup.mkdir()
    try:
        node.ottla("topic", "create", TOPIC, "--partitions", "1", "--config", "remote.storage.enable=true")
        node.produce(rows[:5])
        worker = start_sinks()
        expect_stored(5)
        wait_for("the upload", lambda: node.uploaded() == [5])
        earlier = node.copy_bucket()
        node.produce(rows[5:10])
        expect_stored(10)

        worker.kill()
        node.replace(earlier)
        node.produce(rows[10:22])
        worker = start_sinks()
        expect_stored(22)
        for name in configs:
            trace = wait_for("a problem", lambda it=name: worker.await_state(it)["tasks"][0].get("trace"))
            expect_true("was rewritten" in trace and "0 (offsets 5 to 9)" in trace, trace)
            worker.ok("POST", f"/connectors/{name}/restart?includeTasks=true")
        node.produce(rows[22:23])
        expect_stored(23)

        # A copy of the node's files also has its leader epochs, which the node then assigns again.
        worker.kill()
        node.kill()
        subprocess.run(["cp", "-a", node.home / "data", node.bucket, backup], check=True)
        node.start()
        node.produce(rows[23:25])
        worker = start_sinks()
        expect_stored(25)
        worker.kill()
        node.kill()
        for directory_name in ("data", "bucket"):
            shutil.rmtree(node.home / directory_name)
            (backup / directory_name).rename(node.home / directory_name)
        node.start()
        node.produce(rows[25:])
        worker = start_sinks()
        for name in configs:
            path = f"/connectors/{name}/problems"
            wait_for("a lost position", lambda it=path: "0 (offset 20)" in str(worker.ok("GET", it)))
    finally:
        for worker in workers:
            worker.kill()
        node.kill()
