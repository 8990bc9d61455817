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
from .__main__ import Base, command_line, parse
from .builds import BuildReport
from .results import ETHERNET, LOOPBACK, Measurement, Run
from .rows import BASE, schedule
from .test_benchmark import parsed

AGAINST = ["--against", sys.executable]


def histogram(stage: str, seconds: float, *below: int, labels: str = "") -> str:
    """Has the cumulative counts of the buckets of 1 ms, 10 ms and infinity."""
    name, labels = stages.HISTOGRAM, f'{labels}stage="{stage}"'
    buckets = zip(("0.001", "0.01", "+Inf"), below, strict=True)
    lines = [f'{name}_bucket{{{labels},le="{bound}"}} {count}' for bound, count in buckets]
    return "\n".join([*lines, f"{name}_sum{{{labels}}} {seconds}", f"{name}_count{{{labels}}} {below[-1]}\n"])


def report(*measurements: Measurement, network: str = ETHERNET) -> str:
    """Without the padding of the tables."""
    builds = {one.system: "ottla" for one in measurements}
    text = BuildReport(Run("scripts/compare", "", "", "", 3, {}, list(measurements), builds, network)).text()
    return "\n".join(" ".join(line.split()) for line in text.splitlines())


def measured(system: str, number: int = 1, row: str = "go-6", **metrics: float) -> Measurement:
    always = {"mib_per_s": 10, "written_mib_per_s": 10, "written_records_per_s": 10_000, "broker_cores": 0.5}
    return Measurement(row, system, "flush", number, metrics=always | metrics)


def invented_rounds(metric: str, ratios: list[float], row: str = "go-6") -> list[Measurement]:
    """The machine's speed differs widely between the rounds."""
    return [
        measured(system, number, row, **{metric: 10 * number * factor})
        for number, ratio in enumerate(ratios, 1)
        for system, factor in ((BASE, 1), ("ottla", ratio))
    ]


class Options(unittest.TestCase):
    def test_builds_run_the_short_franz_go_rows_without_a_jvm(self) -> None:
        options = parse(AGAINST)
        self.assertEqual((options.systems, options.tools), ([BASE, "ottla"], ["confluent-kafka", "franz-go", "ottla"]))
        self.assertEqual(list(options.selection.values()), [["defaults"]] * 9)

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
            "--pairs needs --against": ["--pairs", "2"],
            "cannot run in bursts: keyed-6, go-60s": ["4", "4", "3", "keyed-6|go-60s", *AGAINST, "--pairs", "2"],
            "profiles a continuous load": [*AGAINST, "--pairs", "2", "--perf", "profiles"],
            "leave out failover": ["1", "1", "3", "go-6|failover", "--alone"],
        }
        for reason, arguments in rejected.items():
            with contextlib.redirect_stderr(io.StringIO()) as errors, self.assertRaises(SystemExit):
                parse(arguments)
            self.assertIn(reason, errors.getvalue().splitlines()[-1])

    def test_the_recorded_command_has_the_settings_but_no_path(self) -> None:
        command = command_line(parse([*AGAINST, "--set", "a=1", "--set-new", "b=2", "--go-linger", "0"]))
        self.assertIn("--against BINARY --set a=1 --set-new b=2 --go-linger 0", command)

    def test_a_commit_is_built_unless_a_file_has_its_name(self) -> None:
        self.enterContext(mock.patch("benchmark.__main__.resolve_commit", return_value="c0ffee"))
        options = parse(["--against", "true"])
        self.assertEqual((options.against, options.tools[0]), (Base(commit="c0ffee"), "commit=c0ffee"))
        self.assertIn("scripts/compare 4 12 3 '^go-' --against c0ffee", command_line(options))
        self.assertEqual(parse(AGAINST).against, Base(binary=sys.executable))

    def test_only_a_comparison_without_a_profile_runs_in_bursts(self) -> None:
        arguments = (["6", *AGAINST], [*AGAINST, "--pairs", "8"], [*AGAINST, "--perf", "profiles"], ["--alone"], [])
        self.assertEqual([parse(one).pairs for one in arguments], [6, 8, 1, 1, 1])

    def test_the_builds_alternate_with_the_same_flush_policy(self) -> None:
        steps = schedule([BASE, "ottla"], ["defaults"], 2, by_system=False)
        self.assertEqual([step.system for step in steps], [BASE, "ottla", "ottla", BASE])
        self.assertEqual({step.policy for step in steps}, {"flush"})


class Counting(unittest.TestCase):
    def test_franz_go_reports_totals_latencies_and_errors(self) -> None:
        lines = ("progress 0", "progress 20 900 1100", "progress 50 7", "burst 1250000", "error: no topic")
        progress = parsed(clients.parse_franz, *lines)
        self.assertEqual(progress.burst_seconds, [1.25])
        self.assertEqual((progress.records_at(1.5), progress.latencies_us(0, 1)), (35, [900, 1100]))
        self.assertEqual(progress.error, "error: no topic")

    def test_diskstats_of_new_and_old_kernels(self) -> None:
        text = " 254 0 vda 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17\n 8 1 sda1 1 2 3 4 50 6 7 8 9 10 11\n"
        new, old, absent = (counters.parse_diskstats(text, os.makedev(*one)) for one in ((254, 0), (8, 1), (0, 30)))
        self.assertEqual((new["disk_writes"], new["disk_bytes"], new["disk_flushes"]), (5, 7 * 512, 16))
        self.assertEqual((old["disk_writes"], "disk_flushes" in old, absent), (50, False, {}))

    def test_disk_counts_that_linux_does_not_track_are_absent(self) -> None:
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        major, minor = os.major(root.stat().st_dev), os.minor(root.stat().st_dev)
        for name in ("proc", "sys/dev/block", "sda/sda1", "sda/queue"):
            (root / name).mkdir(parents=True)
        (root / "proc/diskstats").write_text(f"{major} {minor} sda1" + " 0" * 17)
        (root / f"sys/dev/block/{major}:{minor}").symlink_to(root / "sda/sda1")
        self.assertIn("disk_flushes", counters.disk_totals(root, root))
        (root / "sda/sda1/partition").touch()
        self.assertEqual({"disk_flushes", "disk_writes"} & set(counters.disk_totals(root, root)), {"disk_writes"})
        (root / "sda/queue/iostats").write_text("0\n")
        self.assertEqual(counters.disk_totals(root, root), {})

    def test_packets_of_every_ecn_class_add_up(self) -> None:
        text = "TcpExt: A\nTcpExt: 9\nIpExt: InOctets InNoECTPkts InECT1Pkts InECT0Pkts InCEPkts\nIpExt: 999 1 2 30 4\n"
        self.assertEqual(counters.parse_netstat(text), {"packets": 37})
        self.assertEqual([counters.parse_netstat(other) for other in ("", "IpExt: InOctets\nIpExt: 9")], [{}, {}])

    def test_the_other_builds_turn_is_left_out_of_the_shared_counts(self) -> None:
        totals = [{"packets": total} for total in (0, 10, 1000, 1030, 5000)]
        self.enterContext(mock.patch.object(counters.Counters, "shared_totals", side_effect=totals))
        counting = counters.Counters([], [Path()], None)
        counting.pause_shared()
        counting.resume_shared()
        counting.pause_shared()
        self.assertEqual(counting.stop(seconds=2), {"packets_per_s": 20})

    def test_a_writeback_burst_may_span_several_samples(self) -> None:
        self.assertEqual([usage.largest_fall(dirty) for dirty in ([10, 300, 200, 5, 400, 390], [1, 2], [])], [295, 0, 0])

    def test_a_count_that_perf_could_not_take_is_absent(self) -> None:
        line = "Events enabled\n{},,raw_syscalls:sys_enter,1002,100.00,,\n"
        self.assertEqual(counters.parse_perf_stat(line.format(29)), {"syscalls": 29})
        self.assertEqual(counters.parse_perf_stat(line.format("<not counted>")), {})
        syncs = [f"2,,syscalls:sys_enter_{call},1002,100.00,,\n" for call in ("fsync", "fdatasync", "syncfs")]
        self.assertEqual([counters.parse_perf_stat("".join(some)) for some in (syncs, syncs[1:])], [{"syncs": 6}, {}])

    def test_a_missing_or_failing_perf_leaves_the_other_counts(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(mock.patch.dict(os.environ, PATH=str(directory)))
        for _ in ("missing", "failing"):
            with counters.PerfCounter([os.getpid()]) as perf:
                counting = counters.Counters([os.getpid()], [directory], perf)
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
        served = [0]

        class Node(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response_only(200 if self.path == "/metrics" else 404)
                self.end_headers()
                counts = (f'ottla_requests_total{{api="{api}"}} {served[0]}\n' for api in ("Produce", "Fetch"))
                self.wfile.write("".join([histogram("sync", 1, 0, 0, served[0]), *counts]).encode())

        server = self.enterContext(HTTPServer(("127.0.0.1", 0), Node))
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.shutdown)
        url = f"http://127.0.0.1:{server.server_port}/metrics"
        node_metrics = stages.NodeMetrics([url, url])
        served[0] = 3
        found = node_metrics.stop(seconds=2)
        self.assertEqual((found["stage.sync.count"], found["requests_per_s"]), (6, 3))
        failed = stages.NodeMetrics([url, url + "/absent"]).stop()
        self.assertIn("/metrics did not respond", report(measured("ottla", **failed)))


class Reporting(unittest.TestCase):
    def test_costs_are_per_request_and_per_mib(self) -> None:
        new = measured("ottla", syncs_per_s=400, requests_per_s=200, written_mib_per_s=20)
        text = report(new, measured(BASE, syncs_per_s=800, requests_per_s=200))
        self.assertIn("| Syncs per request | 4.00 | 2.00 | 0.500 | – | too few rounds |", text)
        self.assertIn("| Syncs per MiB | 80.0 | 20.0 | 0.250 |", text)
        self.assertIn("no verdict; set ROUNDS to at least 4", text)

    def test_an_unavailable_count_differs_from_zero(self) -> None:
        both = [measured(system, syncs_per_s=0, packets_per_s=0.01) for system in (BASE, "ottla")]
        text = report(*both)
        self.assertIn("| Syncs per MiB | 0.00 | 0.00 | – | – | zero in a round |", text)
        self.assertIn("| Packets per MiB | 0.001 | 0.001 |", text)
        self.assertIn("| System calls per MiB | unavailable | unavailable | – | – | – |", text)
        self.assertIn("- System calls are unavailable in 2 of 2 measurements: `perf stat", text)
        self.assertIn("- Counts per request are unavailable", text)
        self.assertNotIn("Packets are unavailable", text)
        self.assertIn("- Packets are unavailable in 2 of 2 measurements: they need", report(*both, network=LOOPBACK))

    def test_a_failure_leaves_no_verdict(self) -> None:
        text = report(*invented_rounds("mib_per_s", [2] * 4), Measurement("go-6", BASE, "flush", 5, error="timed out"))
        self.assertIn("- `go-6` on base failed in round 5: timed out", text)
        self.assertIn("- `go-6`: no verdict, because not every measurement completed.", text)

    def test_the_verdict_follows_the_interval(self) -> None:
        expected = {
            "`go-6`: new is faster. MiB/s +10.0 % (+8.2 to +11.8 %) in 4 rounds.": ("go-6", [1.09, 1.11] * 2),
            "`go-e2e-6`: new is slower. p50 ms +10.0 %": ("go-e2e-6", [1.09, 1.11] * 2),
            "| within 5 % |": ("go-6", [0.99, 1.01] * 2),
            "| 1.000 | 0.839 to 1.191 | unresolved |": ("go-6", [1 / 1.1, 1.1] * 2),
            "so it could be up to 13.2 %. A new run of about 14 rounds": ("go-6", [1 / 1.07, 1.07] * 2),
        }
        for text, (row, ratios) in expected.items():
            self.assertIn(text, report(*invented_rounds("mib_per_s" if row == "go-6" else "p50_ms", ratios, row)))

    def test_a_count_needs_a_wider_interval(self) -> None:
        text = report(*invented_rounds("syncs_per_s", [1.07, 1.13] * 2))
        self.assertRegex(text, r"Syncs per MiB .* unresolved")
        self.assertIn("new is faster", report(*invented_rounds("mib_per_s", [1.07, 1.13] * 2)))

    def test_writes_between_the_bursts_are_pointed_out(self) -> None:
        late_bytes = {BASE: 1, "ottla": 30}
        sides = [measured(name, disk_bytes_per_s=100, late_disk_bytes_per_s=late) for name, late in late_bytes.items()]
        self.assertIn("- `go-6` on new wrote 30.0 % of its disk bytes between the bursts", report(*sides))
        self.assertNotIn("on base wrote", report(*sides))
