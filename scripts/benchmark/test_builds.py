"""Tests of the comparison of builds: its options, its counters and its report. They start no broker."""

import contextlib
import io
import os
import sys
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from unittest import mock

from . import clients, counters, stages, usage
from .__main__ import command_line, parse
from .builds import BuildReport
from .results import Measurement, Run
from .rows import BASE, schedule
from .test_benchmark import parsed

AGAINST = ["--against", sys.executable]


def histogram(stage: str, seconds: float, *below: int, labels: str = "") -> str:
    """Has the cumulative counts of the buckets of 1 ms, 10 ms and infinity."""
    name, labels = stages.HISTOGRAM, f'{labels}stage="{stage}"'
    buckets = zip(("0.001", "0.01", "+Inf"), below, strict=True)
    lines = [f'{name}_bucket{{{labels},le="{bound}"}} {count}' for bound, count in buckets]
    return "\n".join([*lines, f"{name}_sum{{{labels}}} {seconds}", f"{name}_count{{{labels}}} {below[-1]}\n"])


def report(*measurements: Measurement) -> str:
    """Without the padding of the tables."""
    builds = {one.system: "ottla" for one in measurements}
    text = BuildReport(Run("scripts/compare", "", "", "", 3, {}, list(measurements), builds)).text()
    return "\n".join(" ".join(line.split()) for line in text.splitlines())


def measured(system: str, **metrics: float) -> Measurement:
    always = {"mib_per_s": 10, "written_mib_per_s": 10, "written_records_per_s": 10_000, "broker_cores": 0.5}
    return Measurement("go-6", system, "flush", metrics=always | metrics)


class Options(unittest.TestCase):
    def test_builds_run_the_short_franz_go_rows_without_a_jvm(self) -> None:
        options = parse(AGAINST)
        self.assertEqual((options.systems, options.tools), ([BASE, "ottla"], ["confluent-kafka", "franz-go", "ottla"]))
        self.assertEqual(list(options.selection.values()), [["defaults"]] * 8)

    def test_kafka_and_java_rows_need_a_jvm(self) -> None:
        for arguments in (["go-6"], ["keyed-6", "--alone"], ["failover", "--systems", "ottla"]):
            self.assertIn("java", parse(["1", "1", "3", *arguments]).tools)

    def test_earlier_patterns_select_no_franz_go_row(self) -> None:
        self.assertNotIn("franz-go", parse(["1", "1", "3", "latency|keyed|produce-|flushed|tail|read"]).tools)

    def test_options_that_would_have_no_effect_are_rejected(self) -> None:
        rejected = {
            "is not an executable": ["--against", "/nonexistent"],
            "KEY=VALUE": ["--set", "num.io.threads"],
            "needs --against": ["--alone", "--set-base", "a=1"],
            "exclude each other": [*AGAINST, "--write-docs"],
            "leave out failover": ["1", "1", "3", "go-6|failover", "--alone"],
        }
        for reason, arguments in rejected.items():
            with contextlib.redirect_stderr(io.StringIO()) as errors, self.assertRaises(SystemExit):
                parse(arguments)
            self.assertIn(reason, errors.getvalue().splitlines()[-1])

    def test_the_recorded_command_has_the_settings_but_no_path(self) -> None:
        command = command_line(parse([*AGAINST, "--set", "a=1", "--set-new", "b=2", "--go-linger", "0"]))
        self.assertIn("--against BINARY --set a=1 --set-new b=2 --go-linger 0", command)

    def test_the_builds_alternate_with_the_same_flush_policy(self) -> None:
        steps = schedule([BASE, "ottla"], ["defaults"], 2, by_system=False)
        self.assertEqual([step.system for step in steps], [BASE, "ottla", "ottla", BASE])
        self.assertEqual({step.policy for step in steps}, {"flush"})


class Counting(unittest.TestCase):
    def test_franz_go_reports_totals_latencies_and_errors(self) -> None:
        progress = parsed(clients.parse_franz, "progress 0", "progress 20 900 1100", "progress 50 7", "error: no topic")
        self.assertEqual((progress.records_at(1.5), progress.latencies_us(0, 1)), (35, [900, 1100]))
        self.assertEqual(progress.error, "error: no topic")

    def test_diskstats_of_new_and_old_kernels(self) -> None:
        text = " 254 0 vda 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17\n 8 1 sda1 1 2 3 4 50 6 7 8 9 10 11\n"
        new, old, absent = (counters.parse_diskstats(text, os.makedev(*one)) for one in ((254, 0), (8, 1), (0, 30)))
        self.assertEqual((new["disk_writes"], new["disk_bytes"], new["disk_flushes"]), (5, 7 * 512, 16))
        self.assertEqual((old["disk_writes"], "disk_flushes" in old, absent), (50, False, {}))

    def test_a_writeback_burst_may_span_several_samples(self) -> None:
        self.assertEqual([usage.largest_fall(dirty) for dirty in ([10, 300, 200, 5, 400, 390], [1, 2], [])], [295, 0, 0])

    def test_a_count_that_perf_could_not_take_is_absent(self) -> None:
        line = "Events enabled\n{},,raw_syscalls:sys_enter,1002,100.00,,\n"
        self.assertEqual(counters.parse_perf_stat(line.format(29)), {"syscalls": 29})
        self.assertEqual(counters.parse_perf_stat(line.format("<not counted>")), {})

    def test_a_missing_or_failing_perf_leaves_the_other_counts(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(mock.patch.dict(os.environ, PATH=str(directory)))
        for _ in ("missing", "failing"):
            with counters.SyscallCounter([os.getpid()]) as syscalls:
                counting = counters.Counters([os.getpid()], directory, syscalls)
                threading.Event().wait(0.01)
                rates = counting.stop()
            self.assertNotIn("syscalls_per_s", rates)
            self.assertGreater(rates["context_switches_per_s"], 0)
            (directory / "perf").write_text("#!/bin/sh\nexit 1\n")
            (directory / "perf").chmod(0o755)


class Stages(unittest.TestCase):
    def test_only_the_measurement_counts_and_series_add_up(self) -> None:
        before = histogram("sync", 50, 10, 10, 15) + histogram("idle", 1, 5, 5, 5)
        after = histogram("sync", 50.1, 109, 110, 115) + histogram("sync", 0.1, 100, 100, 100, labels='directory="b",')
        found = stages.between(stages.parse(before), stages.parse(after + histogram("idle", 1, 5, 5, 5)))
        expected = {"count": 200, "mean_ms": 1, "p99_ms": 1, "max_ms": 10}
        self.assertEqual({name.removeprefix("stage.sync."): round(value, 6) for name, value in found.items()}, expected)

    def test_the_table_has_both_builds_and_the_highest_bucket_of_any_round(self) -> None:
        quick, stalled = (
            stages.between({}, stages.parse(histogram("sync", 0.5, *below))) for below in ((1000,) * 3, (999, 999, 1000))
        )
        text = report(measured(BASE), *(measured("ottla", **one) for one in (quick, stalled, quick)))
        self.assertIn("| go-6 | sync | – | – | – | – | 1,000 | 0.500 | ≤ 1 | > 10 |", text)
        self.assertNotIn("Stage", report(measured("ottla")))

    def test_nodes_are_scraped_and_a_failure_is_reported(self) -> None:
        class Node(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response_only(200 if self.path == "/metrics" else 404)
                self.end_headers()
                self.wfile.write(histogram("sync", 1, 1, 2, 3).encode())

        server = self.enterContext(HTTPServer(("127.0.0.1", 0), Node))
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.shutdown)
        url = f"http://127.0.0.1:{server.server_port}/metrics"
        self.assertEqual(stages.between({}, stages.scrape([url, url]))["stage.sync.count"], 6)
        failed = stages.between({}, stages.scrape([url, url + "/absent"]))
        self.assertIn("/metrics did not respond", report(measured("ottla", **failed)))


class Reporting(unittest.TestCase):
    def test_costs_are_per_second_and_per_1000_records(self) -> None:
        new = measured("ottla", disk_writes_per_s=400, written_records_per_s=20_000)
        text = report(new, measured(BASE, disk_writes_per_s=800))
        for line in ("| go-6 | base | 800 | 80.0 |", "| | new | 400 | 20.0 |", "| | ratio | 0.50 | 0.25 |"):
            self.assertIn(line, text)

    def test_an_unavailable_source_and_a_failure_are_explained(self) -> None:
        text = report(measured("ottla", disk_writes_per_s=1), Measurement("go-6", BASE, "flush", error="timed out"))
        self.assertIn("- Syscalls are unavailable in 1 of 1 measurements: `perf stat", text)
        self.assertNotIn("Writes are unavailable", text)
        self.assertIn("- `go-6` on base failed in round 1: timed out", text)
