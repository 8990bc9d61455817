"""Tests of the ratios by round, the share of the disk's limit, and the page."""

import shutil
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

from .__main__ import parse
from .machine import DISK_WRITE_PATHS
from .page import Page, publishable, write_page
from .report import Report
from .results import DISK_LIMIT, ETHERNET, Measurement, Run, load
from .rows import (
    BY_NAME,
    CURVE_ROWS,
    DEFAULT_POLICY,
    FLUSH_TLS,
    PAGE_EQUAL_ROWS,
    PAGE_ROWS,
)
from .test_benchmark import run_of

DOCS = Path(__file__).parents[2] / "docs" / "benchmarks"


def rounds(row: str, metric: str, **values: list[float | None]) -> list[Measurement]:
    """None stands for a failed round."""
    return [
        Measurement(row, system, DEFAULT_POLICY[system], index, "", {metric: value} if value else {})
        for system, side in values.items()
        for index, value in enumerate(side, 1)
    ]


def section(*runs: Run, name: str = "franz-go") -> str:
    return " ".join(" ".join(Report(list(runs)).sections[name]).split())


class Claims(unittest.TestCase):
    def test_the_worst_round_has_the_lowest_throughput_or_the_highest_latency(self) -> None:
        throughput = rounds("go-6", "mib_per_s", kafka=[100, 200, 100], ottla=[200, 180, 150])
        latency = rounds("go-e2e-6", "p99_ms", kafka=[50, 50, 50], ottla=[10, 5, 100])
        text = section(run_of(["defaults"], *throughput, *latency))
        self.assertIn("2.00, **0.90**, 1.50", text)
        self.assertIn("0.20, 0.10, **2.00**", text)

    def test_no_round_is_the_worst_if_one_failed(self) -> None:
        text = section(run_of(["defaults"], *rounds("go-6", "mib_per_s", kafka=[100, 100], ottla=[200, None])))
        self.assertIn("| 2.00, – |", text)

    def test_the_share_counts_replicas_and_needs_the_limit_of_the_same_run(self) -> None:
        paths = zip((*DISK_WRITE_PATHS, "Write to the page cache"), (600, 300, 2000), strict=True)
        machine = [Measurement("machine", "", part=path, metrics={"mib_per_s": rate}) for path, rate in paths]
        written = rounds("go-6", "written_mib_per_s", kafka=[100], ottla=[170])
        self.assertIn("| 200 | 50% / 85% |", section(run_of(["defaults"], *machine, *written)))
        own = Measurement("go-6", "", part=DISK_LIMIT, metrics={"mib_per_s": 300})
        self.assertIn("| 100 | 100% / 170% |", section(run_of(["defaults"], *machine, own, *written)))
        self.assertNotIn("%", section(run_of(["defaults"], *machine), run_of(["defaults"], *written)))


class Publishing(unittest.TestCase):
    @staticmethod
    def shown(name: str, *runs: Run) -> str:
        return " ".join(" ".join(Page(list(runs)).sections[name]).split())

    def test_the_option_selects_what_the_page_shows(self) -> None:
        unflushed = {name: ["defaults", "no-flush"] for name in ("go-e2e-6", "go-e2e-100")}
        unflushed["go-e2e-6"].append("equal")
        current = [name for name in PAGE_ROWS + CURVE_ROWS if not BY_NAME[name].successor]
        expected = {name: ["defaults", *["equal"] * (name in PAGE_EQUAL_ROWS)] for name in current}
        self.assertEqual(parse(["--page"]).selection, expected | unflushed)
        self.assertEqual(parse(["5", "2", "3", "go-e2e", "--page"]).selection, unflushed)

    def test_each_row_names_its_run(self) -> None:
        earlier = run_of(["defaults"], *rounds("keyed-6", "mib_per_s", kafka=[100, 100], ottla=[300, None]))
        later = run_of(["defaults"], *rounds("go-6", "mib_per_s", kafka=[100, 100], ottla=[250, 150]))
        later.network = ETHERNET
        text = self.shown("throughput", earlier, later)
        for part in ("partitions | 200 |", "partitions | 300 |", "(plain loopback): Java", "(MTU 1,500): 1 KiB"):
            self.assertIn(part, text)

    def test_the_unflushed_latency_is_from_the_same_run(self) -> None:
        flushed = rounds("go-e2e-6", "p50_ms", kafka=[9], ottla=[3])
        unflushed = Measurement("go-e2e-6", "ottla", "no-flush", metrics={"p50_ms": 2})
        together = run_of(["defaults", "no-flush"], *flushed, unflushed)
        self.assertIn("partitions | 3.00 | 2.00 |", self.shown("latency", together))
        self.assertNotIn("no flush", self.shown("latency", together, run_of(["defaults"], *flushed)))

    def test_of_a_kafka_that_may_be_cold_only_the_memory_is_published(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        page = Path(shutil.copy(DOCS / "results.md", directory))
        speed = dict.fromkeys(("mib_per_s", "p50_ms", "p99_ms", "broker_cpu_s_per_gib"), 777.0)
        measurements = rounds("failover", "new_leaders_s", kafka=[8], ottla=[2])
        for row in ("go-6", "go-e2e-6"):
            kafka, ottla = rounds(row, "broker_rss_mib", kafka=[400], ottla=[44])
            kafka.metrics |= speed | ({"cold": True} if row == "go-6" else {})
            ottla.metrics |= dict.fromkeys(speed, 7.0)
            measurements += [kafka, ottla]
        write_page([run_of(["defaults"], *measurements)], page)
        text = " ".join(page.read_text().split())
        self.assertIn("| 44.0 | 0.11 |", text)
        self.assertIn("| 8.00 | 2.00 | 0.25 |", text)
        self.assertNotIn("777", text + (directory / "results.json").read_text())

    def test_a_warm_kafka_is_published_with_both_ratios(self) -> None:
        measurements = rounds("go-6", "mib_per_s", kafka=[100], ottla=[120])
        measurements += [replace(one, policy=FLUSH_TLS, metrics={"mib_per_s": 50}) for one in measurements]
        measurements[3].metrics["mib_per_s"] = 90
        for one in measurements:
            one.metrics["cold"] = False
        run = run_of(["defaults", "equal"], *map(publishable, measurements))
        self.assertIn("partitions | 120 | 100 | 1.20 | 1.80 |", self.shown("throughput", run))

    def test_the_plot_marks_a_system_that_fell_behind_and_omits_a_cold_kafka(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        page, plot = Path(shutil.copy(DOCS / "results.md", directory)), directory / "latency.svg"
        measurements = []
        for row, latency_ms in (("go-load-60k", 100), ("go-load-1k", 1), ("go-e2e-6", 10)):
            kafka, ottla = rounds(row, "p50_ms", kafka=[5], ottla=[latency_ms])
            kafka.metrics["cold"], ottla.metrics["behind"] = row == "go-load-1k", latency_ms == 100
            measurements += [kafka, ottla]
        write_page([run_of(["defaults"], *measurements)], page)
        self.assertIn("](latency.svg)", page.read_text())
        circles = [one.attrib for one in ElementTree.parse(plot).findall("{*}circle")]
        self.assertEqual([one["fill"] == "white" for one in circles], [False, False, True, False, False])
        (first_x, first_y), (middle_x, middle_y), (last_x, last_y) = (
            (float(one["cx"]), float(one["cy"])) for one in circles[:3]
        )
        self.assertTrue(first_x < middle_x < last_x and first_y > last_y)
        self.assertAlmostEqual(middle_y, (first_y + last_y) / 2, delta=0.1)

        write_page([run_of(["defaults"], *measurements[:2])], page)
        self.assertFalse(plot.exists() or "latency.svg" in page.read_text())

    def test_the_page_is_short_and_matches_its_stored_results(self) -> None:
        page = Path(shutil.copy(DOCS / "results.md", self.enterContext(tempfile.TemporaryDirectory())))
        published = page.read_text()
        write_page([], page)
        self.assertNotIn("Disk bytes |", page.read_text())
        write_page(load(DOCS / "results.json"), page)
        self.assertEqual(page.read_text(), published)
        self.assertLess(len(published.split()), 2500)
