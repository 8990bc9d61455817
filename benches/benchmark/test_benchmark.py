"""Tests of row selection, parsing and rendering. They start no broker."""

import shutil
import tempfile
import unittest
from pathlib import Path

from . import clients, machine, usage
from .page import write_page
from .report import Report
from .results import BenchmarkError, Measurement, Run, load, save
from .rows import BY_NAME, COLUMNS, SYSTEMS, passes, schedule, select

ALL_COLUMNS = [column.name for column in COLUMNS]


def parsed(parser: clients.Parser, *lines: str) -> clients.Progress:
    """Feeds one line per second."""
    progress = clients.Progress()
    for second, line in enumerate(lines):
        parser(progress, second, line)
    return progress


def rdkafka_line(*cells: object) -> str:
    return "".join(f"| {cell:>10} " for cell in cells).rstrip()


def run_of(columns: list[str], *measurements: Measurement, nodes: int = 3) -> Run:
    selection = {one.row: columns for one in measurements}
    return Run("scripts/compare", "2026-01-01", "2 cores", "Kafka 4.4.0", nodes, selection, list(measurements))


def throughput(system: str, policy: str, mib_per_s: float, **flags: float) -> Measurement:
    return Measurement("keyed-6", system, policy, metrics={"mib_per_s": mib_per_s} | flags)


def first_line(runs: list[Run], section: str) -> list[str]:
    """The cells of the first line of the section's first table, without its label."""
    return [cell.strip() for cell in Report(runs).sections[section][0].splitlines()[2].split("|")[2:-1]]


class Selection(unittest.TestCase):
    def test_an_opt_in_row_runs_only_if_named(self) -> None:
        opt_in = {"scale", "spread-1000", "go-60s", "go-iops-100", "go-iops-e2e-100"}
        opt_in |= {"volume-6", "volume-100", "volume-1000", "volume-e2e-100"}
        opt_in |= {"share-1-consumer", "share-32-consumers"}
        opt_in |= {f"go-load-{thousands}k" for thousands in (1, 15, 30, 60)}
        self.assertEqual(set(BY_NAME) - set(select(".", ALL_COLUMNS)), opt_in)
        self.assertIn("scale", select(".|scale", ALL_COLUMNS))

    def test_only_the_named_columns_are_selected(self) -> None:
        self.assertEqual({tuple(columns) for columns in select(".", ["defaults"]).values()}, {("defaults",)})

    def test_the_column_with_tls_runs_last_and_only_for_rows_that_write(self) -> None:
        plain = {"read-old": ["defaults"], "go-6": ["defaults"]}
        found = passes(select("go-6$|read-old", ["defaults", "equal"]))
        self.assertEqual(found, [(False, plain), (True, {"go-6": ["equal"]})])

    def test_systems_alternate_and_columns_share_measurements(self) -> None:
        steps = [(step.system, step.policy) for step in schedule(list(SYSTEMS), ALL_COLUMNS[:3], 2, by_system=False)]
        first = [("kafka", "no-flush"), ("ottla", "flush"), ("kafka", "flush"), ("ottla", "no-flush")]
        self.assertEqual(steps, first + first[::-1])


class Parsing(unittest.TestCase):
    def test_a_librdkafka_producer_counts_acknowledged_records(self) -> None:
        progress = parsed(
            clients.parse_rdkafka,
            "% Sending messages of size 1024 bytes",
            rdkafka_line("elapsed", "msgs", "bytes", "rtt", "dr", "dr_m/s", "dr_MB/s", "dr_err", "tx_err", "outq"),
            rdkafka_line(100, 9000, 9216000, 0, 1000, 10000, 10.24, 0, 7, 8000, 999),
            rdkafka_line(200, 9900, 10137600, 0, 3000, 15000, 15.36, 0, 9, 6900, 2999),
        )
        self.assertEqual([progress.records_at(at) for at in (0, 2, 2.25, 9)], [0, 1000, 1500, 3000])
        self.assertIsNone(progress.error)

    def test_a_librdkafka_consumer_reports_records_time_and_errors(self) -> None:
        progress = parsed(clients.parse_rdkafka, rdkafka_line(1500, 400, 409600, 0, 266, 0.27, 2, 399))
        self.assertEqual((progress.records, progress.elapsed_s), (400, 1.5))
        self.assertIn("2 failed records", str(progress.error))

    def test_java_reports_add_up_and_an_exception_is_an_error(self) -> None:
        report = "250 records sent, 2475.2 records/sec (2.42 MB/sec), 12.0 ms avg latency, 31.0 ms max latency."
        failure = "org.apache.kafka.common.errors.TimeoutException: Expiring 3 record(s)"
        progress = parsed(clients.parse_java, "SLF4J: no binding", report, report, failure, "\tat Sender.run")
        self.assertEqual((progress.records, progress.error), (500, failure))

    def test_a_share_consumers_progress_is_a_total(self) -> None:
        lines = ("start.time, end.time, data.consumed.in.MB", "progress 0", "progress 500", "progress 900")
        progress = parsed(clients.parse_share, *lines)
        self.assertEqual((progress.totals, progress.error), ([500, 900], None))
        self.assertIn("Exception", str(parsed(clients.parse_share, "java.lang.IllegalStateException").error))

    def test_latencies_outside_the_window_are_left_out(self) -> None:
        lines = ("latency 900000", "3 records sent, 3.0 records/sec", "latency 10 20", "latency 30", "latency 800000")
        progress = parsed(clients.parse_probe, *lines)
        self.assertEqual((progress.latencies_us(0.5, 3.5), progress.records), ([10, 20, 30], 5))

    def test_a_command_name_does_not_shift_the_cpu_fields(self) -> None:
        stat = f"7 (a) b (c) S 1 7 7 0 -1 0 5 0 0 0 {2 * usage.TICKS} {usage.TICKS} 99 99 20 0"
        self.assertEqual(usage.parse_cpu_seconds(stat), 3)

    def test_the_client_is_the_limit_only_if_something_is_saturated(self) -> None:
        idle = {"machine_busy": 0.5, "client_cores": 0.6, "broker_cores": 0.4, "client_thread_cores": 0.5}
        self.assertFalse(usage.is_client_limited(idle))
        self.assertFalse(usage.is_client_limited(idle | {"machine_busy": 1, "broker_cores": 1.4}))
        self.assertTrue(usage.is_client_limited(idle | {"machine_busy": 1}))
        self.assertTrue(usage.is_client_limited(idle | {"client_thread_cores": 0.95}))

    def test_the_table_of_cluster_plane(self) -> None:
        output = (
            "1024 MiB in frames of 256 KiB on 4 streams over loopback, median of 5 rounds\n"
            "                     MiB/s    sender  receiver      both\n"
            "QUIC                   900      0.40      0.59      0.99\n"
            "TCP with TLS 1.3      1500      0.44      0.50      0.94\n"
        )
        expected = {"QUIC": (900, 0.99), "TCP with TLS 1.3": (1500, 0.94)}
        found = machine.parse_cluster_plane(output)
        self.assertEqual({name: tuple(metrics.values()) for name, metrics in found.items()}, expected)


class Rendering(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        kafka = [throughput("kafka", "no-flush", value) for value in (90, 100, 130)]
        self.defaults = run_of(["defaults"], *kafka, throughput("ottla", "flush", 250, client_limited=1))

    def test_a_line_has_medians_their_ratio_marks_and_the_spread(self) -> None:
        line = first_line([self.defaults], "defaults")
        self.assertEqual((line[:3], line[-4]), (["100", "250†", "2.50"], "±20%"))
        self.assertIn("† The client was the limit.", Report([self.defaults]).sections["defaults"])

    def test_a_ratio_never_mixes_runs(self) -> None:
        flush = run_of(["flush"], throughput("kafka", "flush", 10), throughput("ottla", "flush", 80))
        ottla_only = run_of(["defaults"], throughput("ottla", "flush", 999))
        runs = [self.defaults, flush, ottla_only]
        self.assertEqual(first_line(runs, "defaults")[:3], ["100", "250†", "2.50"])
        self.assertEqual(first_line(runs, "flush")[:3], ["10.0", "80.0", "8.00"])
        self.assertEqual(Report(runs).sections["no-flush"], [])
        self.assertEqual(first_line([flush, ottla_only], "defaults")[:3], ["–", "999", "–"])

    def test_runs_with_different_cluster_sizes_do_not_merge(self) -> None:
        with self.assertRaisesRegex(BenchmarkError, "different numbers of nodes"):
            Report([self.defaults, run_of([], nodes=1)])

    def test_a_failure_is_shown_with_its_reason(self) -> None:
        failed = Measurement("keyed-6", "kafka", "no-flush", error="timed out")
        runs = [run_of(["defaults"], failed, throughput("ottla", "flush", 250))]
        self.assertEqual(first_line(runs, "defaults")[:3], ["failed", "250", "–"])
        self.assertIn("- `keyed-6` on Kafka failed in round 1: timed out", Report(runs).sections["defaults"])

    def test_results_survive_saving_and_other_files_are_rejected(self) -> None:
        path = self.directory / "run.json"
        save([self.defaults], path)
        self.assertEqual(load(path), [self.defaults])
        path.write_text("[]")
        with self.assertRaisesRegex(BenchmarkError, "cannot read"):
            load(path)

    def test_the_real_page_takes_tables_and_keeps_its_prose(self) -> None:
        page = Path(shutil.copy(Path(__file__).parents[2] / "docs" / "benchmarks" / "results.md", self.directory))
        after_markers = page.read_text().rpartition("<!-- /compare:")[2]
        write_page([self.defaults], page)
        written = page.read_text()
        self.assertIn("250†", written)
        self.assertTrue(written.endswith(after_markers))

        write_page(load(self.directory / "results.json"), page)
        self.assertEqual(page.read_text(), written)

    def test_a_page_without_markers_is_left_alone(self) -> None:
        page = self.directory / "page.md"
        page.write_text("# Prose\n")
        with self.assertRaisesRegex(BenchmarkError, "<!-- compare:runs -->"):
            write_page([self.defaults], page)
        self.assertEqual((page.read_text(), list(self.directory.iterdir())), ("# Prose\n", [page]))
