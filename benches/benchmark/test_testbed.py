"""Tests of a run's network and file system. They start no broker, and change nothing outside new namespaces."""

import json
import os
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from . import testbed
from .__main__ import command_line, parse
from .results import ETHERNET, LOOPBACK, BenchmarkError, load, save
from .test_benchmark import run_of

PRINT_NETWORK = f"""
import socket
IP_MTU = 14
for host in ("127.0.0.1", "{testbed.PEER_HOST}"):
    with socket.socket(type=socket.SOCK_DGRAM) as own:
        own.bind((host, 0))
        own.connect(own.getsockname())
        print(own.getsockopt(socket.IPPROTO_IP, IP_MTU))
print(open("/proc/net/route").readlines()[1:])
"""


class Testbed(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def imitate(self, scripts: dict[str, str]) -> None:
        self.enterContext(mock.patch.dict(os.environ, PATH=f"{self.directory}:{os.environ['PATH']}"))
        for name, script in scripts.items():
            (self.directory / name).write_text(f"#!/bin/sh\n{script}\n")
            (self.directory / name).chmod(0o755)

    def test_the_default_network_has_an_mtu_of_1500_and_no_route_out(self) -> None:
        words, obstacle = testbed.launcher(None, xfs=False)
        if obstacle:
            self.skipTest(obstacle)
        self.assertEqual(testbed.output_of(*words, sys.executable, "-c", PRINT_NETWORK).split(), ["1500", "1500", "[]"])

    def test_without_namespaces_only_the_default_falls_back(self) -> None:
        self.imitate({"unshare": "echo not permitted >&2; exit 1"})
        words, obstacle = testbed.launcher(None, xfs=False)
        self.assertEqual(words, [])
        self.assertIn("not permitted", str(obstacle))
        self.assertEqual(testbed.launcher(LOOPBACK, xfs=False), ([], None))
        with self.assertRaisesRegex(BenchmarkError, "not permitted; --network loopback"):
            testbed.launcher(ETHERNET, xfs=False)
        with self.assertRaisesRegex(BenchmarkError, "--xfs needs root.*not permitted"):
            testbed.launcher(None, xfs=True)

    def test_a_failure_to_mount_xfs_is_explained_and_frees_the_device(self) -> None:
        for direct, reason in ((0, "has no direct I/O"), (1, "unknown filesystem type")):
            freed = self.directory / f"freed-{direct}"
            losetup = f"case $1 in --find) echo imitated;; --detach) echo $2 >{freed};; *) echo {direct};; esac"
            self.imitate({"losetup": losetup, "mkfs.xfs": "", "mount": "echo unknown filesystem type >&2; exit 32"})
            with self.assertRaisesRegex(BenchmarkError, f"--xfs needs.*{reason}"):
                self.enterContext(testbed.work_directory(xfs=True))
            self.assertEqual(freed.read_text(), "imitated\n")

    def test_only_inter_node_addresses_move(self) -> None:
        config = '"listeners" = "A://127.0.0.1:1"\n"ottla.cluster.listener" = "{0}:2"\n"ottla.seeds" = "{0}:2,{0}:3"\n'
        self.assertEqual(testbed.with_peer_host(config.format("127.0.0.1"), "peer"), config.format("peer"))
        with self.assertRaisesRegex(BenchmarkError, "no loopback address for ottla.cluster.listener"):
            testbed.with_peer_host(config.format("localhost"), "peer")

    def test_results_record_both_and_earlier_ones_were_on_loopback(self) -> None:
        self.assertIn("--network loopback --xfs", command_line(parse(["--xfs", "--network", "loopback"])))
        run, path = run_of([]), self.directory / "run.json"
        run.network, run.file_system = ETHERNET, testbed.file_system(Path("/proc"))
        save([run], path)
        self.assertEqual(load(path)[0].testbed, "MTU 1,500, proc")
        stored = json.loads(path.read_text())
        del stored["runs"][0]["network"], stored["runs"][0]["file_system"]
        path.write_text(json.dumps(stored))
        self.assertEqual(load(path)[0].testbed, "plain loopback")
