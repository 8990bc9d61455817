"""Tests of the cloud volumes and their throttle, in imitations of /proc and /sys. They change no cgroup or device."""

import os
import shlex
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from . import counters
from .results import BenchmarkError
from .steady_state import WRITTEN_SHARE_ON_VOLUMES, Writeback
from .throttle import UNLIMITED, Limits, Throttle
from .usage import MIB
from .volumes import GP3, Volume, check_rate, guaranteed, provided

KILLED_INSIDE = """
import os, signal
from benchmark.volumes import guaranteed
with guaranteed(["echo removed"]):
    os.kill(os.getpid(), signal.SIGKILL)
"""


class InImitation(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def write(self, name: str, text: str) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def find(self, cgroups: str) -> Throttle:
        self.write("proc/self/cgroup", cgroups)
        return Throttle.find(self.root)


class Throttling(InImitation):
    def test_version_1_limits_bytes_and_operations_in_the_root_group(self) -> None:
        rules = self.find("7:blkio:/\n0::/\n").rules("7:3", GP3)
        self.assertEqual({path.parent for path in rules}, {self.root / "sys/fs/cgroup/blkio"})
        by_name = {path.name.removeprefix("blkio.throttle."): rule for path, rule in rules.items()}
        self.assertEqual((by_name["write_bps_device"], by_name["read_iops_device"]), ("7:3 131072000", "7:3 3000"))

    def test_version_1_rejects_another_group_whose_budget_would_add_to_that_of_write_back(self) -> None:
        with self.assertRaisesRegex(BenchmarkError, "not in the root group"):
            self.find("7:blkio:/job\n0::/\n")

    def test_version_2_uses_a_sibling(self) -> None:
        self.write("sys/fs/cgroup/user/cgroup.subtree_control", "cpu io\n")
        throttle = self.find("0::/user/shell\n")
        self.assertEqual(throttle.group.parent, self.root / "sys/fs/cgroup/user")
        rules = [throttle.rules("7:3", limits)[throttle.group / "io.max"] for limits in (Limits(9, 2), UNLIMITED)]
        self.assertEqual(rules, ["7:3 rbps=9 wbps=9 riops=2 wiops=2", "7:3 rbps=max wbps=max riops=max wiops=max"])

    def test_a_missing_controller_is_the_reason(self) -> None:
        self.write("sys/fs/cgroup/user/cgroup.subtree_control", "cpu memory\n")
        with self.assertRaisesRegex(BenchmarkError, "neither the blkio nor the io controller"):
            self.find("0::/user/shell\n")
        self.enterContext(mock.patch.object(Throttle, "find", side_effect=BenchmarkError("no controller")))
        with self.assertRaisesRegex(BenchmarkError, "a volume needs root.*: no controller"):
            self.enterContext(provided(self.root, GP3, "ext4", 3, ""))

    def test_both_limits_scale(self) -> None:
        self.assertEqual(GP3.scaled(20), Limits(25 * MIB, 600))


class Limiting(InImitation):
    def setUp(self) -> None:
        super().setUp()
        self.volume = Volume(self.root, Throttle(self.root, self.root), GP3)

    def rules(self) -> set[str]:
        return {path.read_text() for path in self.root.glob("blkio.*")}

    def test_a_directory_on_the_machines_disk_gets_no_rule(self) -> None:
        with self.assertRaisesRegex(BenchmarkError, "not on a loop device of its own"):
            self.enterContext(self.volume.limited())
        self.assertEqual(self.rules(), set())

    def test_a_failed_measurement_removes_the_rules(self) -> None:
        self.enterContext(mock.patch.object(Volume, "device", "7:3"))
        with self.assertRaisesRegex(BenchmarkError, "failed"), self.volume.limited():
            self.assertEqual(self.rules(), {"7:3 131072000", "7:3 3000"})
            raise BenchmarkError("failed")
        self.assertEqual(self.rules(), {"7:3 0"})

    def test_write_back_that_escapes_the_limit_is_detected(self) -> None:
        check_rate(130 * MIB, GP3)
        with self.assertRaisesRegex(BenchmarkError, "write-back reached 400 MiB/s at a limit of 125"):
            check_rate(400 * MIB, GP3)

    def test_a_page_cache_that_fills_slowly_is_not_a_steady_state(self) -> None:
        def is_steady(writeback: Writeback) -> bool:
            return [writeback.add(second, 25 * second, 125 * second) for second in range(4)][-1]

        self.assertEqual([is_steady(Writeback()), is_steady(Writeback(WRITTEN_SHARE_ON_VOLUMES))], [True, False])

    def test_the_counts_of_all_volumes_add_up(self) -> None:
        totals = [{"disk_bytes": 5, "disk_flushes": 1}, {"disk_bytes": 7}]
        self.enterContext(mock.patch.object(counters, "disk_totals", side_effect=totals))
        self.assertEqual(counters.summed_disk_totals([Path("a"), Path("b")]), {"disk_bytes": 12})


class Removal(InImitation):
    def test_every_command_runs_at_the_end_although_one_fails(self) -> None:
        marker = self.root / "removed"
        commands = ["false", shlex.join(["touch", str(marker)])]
        with self.assertRaisesRegex(BenchmarkError, "cannot remove a volume"), guaranteed(commands):
            self.assertFalse(marker.exists())
        self.assertTrue(marker.exists())

    def test_the_commands_run_if_the_benchmark_is_killed(self) -> None:
        environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1])}
        command = [sys.executable, "-B", "-c", KILLED_INSIDE]
        killed = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        self.assertEqual((killed.returncode, killed.stdout), (-9, "removed\n"))
