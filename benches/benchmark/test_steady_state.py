"""Tests of the detection of a busy JIT compiler, and of writes that stay in the page cache."""

import tempfile
import unittest
from pathlib import Path

from .steady_state import Compilers, Writeback
from .usage import TICKS


class SteadyState(unittest.TestCase):
    def test_only_the_compiler_threads_time_since_the_start_counts(self) -> None:
        proc = Path(self.enterContext(tempfile.TemporaryDirectory()))

        def set_cpu(thread: int, name: str, seconds: int) -> None:
            stat = proc / f"7/task/{thread}/stat"
            stat.parent.mkdir(parents=True, exist_ok=True)
            stat.write_text(f"{thread} ({name}) S 1 7 7 0 -1 0 5 0 0 0 {seconds * TICKS} 0 99 99 20 0")

        set_cpu(7, "java", 100)
        self.assertEqual(Compilers([7], proc).metrics(10), {})
        set_cpu(8, "C2 CompilerThre", 50)
        compilers = Compilers([7], proc)
        set_cpu(7, "java", 200)
        set_cpu(8, "C2 CompilerThre", 51)
        set_cpu(9, "C1 CompilerThre", 1)
        self.assertEqual(compilers.metrics(10), {"compiler_share": 0.2, "cold": True})
        self.assertFalse(compilers.metrics(100)["cold"])

    def test_writes_reach_the_disk_once_the_dirty_pages_stop_growing(self) -> None:
        writeback = Writeback()
        # 100 bytes are written each second, and the kernel keeps up to 400.
        states = [writeback.add(second, min(100 * second, 400), max(100 * second - 400, 0)) for second in range(8)]
        self.assertEqual(states, [False] * 6 + [True] * 2)

    def test_a_system_that_flushes_needs_one_window(self) -> None:
        writeback = Writeback()
        self.assertEqual([writeback.add(second, 5, 100 * second) for second in range(3)], [False, False, True])
