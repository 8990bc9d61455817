"""Tests of the rows' selection and clients, the checks of their work, and the summary. They start no broker."""

import json
import tempfile
import unittest
import zlib
from collections.abc import Callable
from pathlib import Path
from unittest import mock

from . import checks, clients, commands, payloads
from .__main__ import command_line, parse
from .clients import Batches
from .report import Report
from .results import BenchmarkError, Measurement, Run
from .rows import BY_NAME, DEFAULT_POLICY, ROWS, Kind, passes, select
from .test_benchmark import ALL_COLUMNS, parsed, run_of
from .test_builds import invented_rounds, report


def both(row: str, **metrics: tuple[float, float]) -> list[Measurement]:
    """Each metric has Kafka's value and Ottla's."""
    return [
        Measurement(row, system, policy, metrics={name: pair[side] for name, pair in metrics.items()})
        for side, (system, policy) in enumerate(DEFAULT_POLICY.items())
    ]


def section(name: str, run: Run, worst_first: bool = False) -> str:
    return " ".join(" ".join(Report([run], worst_first).sections[name]).split())


class Selection(unittest.TestCase):
    def test_the_names_are_unique_and_the_usual_patterns_select_one_row(self) -> None:
        self.assertEqual(len(BY_NAME), len(ROWS))
        for name in ("go-6", "go-unbatched"):
            self.assertEqual(list(select(name, ["defaults"])), [name])

    def test_a_retired_name_selects_its_successor(self) -> None:
        self.assertEqual(list(select("go-iops-100|go-iops-e2e-100", ["defaults"])), ["volume-100", "volume-e2e-100"])

    def test_volumes_run_only_if_requested(self) -> None:
        self.assertEqual(list(select("volume-100$", ["defaults"])), ["volume-100"])
        self.assertFalse(parse(["1", "1", "3", "100$"]).on_volumes)
        options = parse(["1", "1", "3", "volume", "--volume-percent", "20", "--second-volume", "key", "--backlog", "9"])
        self.assertEqual(len(options.selection), 4)
        self.assertIn("--backlog 9 --second-volume key --volume-percent 20", command_line(options))

    def test_a_row_with_tls_keeps_the_default_flush_policies(self) -> None:
        found = passes(select("replay|live-tls", ALL_COLUMNS))
        with_tls = {"replay-tls": ["defaults"], "fan-out-live-tls": ["defaults"]}
        self.assertEqual(found, [(False, {"replay": ["defaults"]}), (True, with_tls)])
        self.assertIn("openssl", parse(["1", "1", "3", "replay-tls", "--columns", "defaults"]).tools)

    def test_a_command_runs_beside_kcat_unless_builds_are_compared(self) -> None:
        options = parse(["1", "1", "3", "cli-export", "--systems", "kafka"])
        self.assertEqual(list(options.selection), ["kcat-consume", "cli-export"])
        self.assertLessEqual({"kcat", "ottla"}, set(options.tools))
        self.assertEqual(list(parse(["1", "1", "3", "cli-export", "--alone"]).selection), ["cli-export"])


class Clients(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def flags(self, row: str, go_linger_ms: int | None = None) -> list[str]:
        self.enterContext(mock.patch.object(payloads.Payloads, "events", return_value="events"))
        with mock.patch.object(clients, "ProcessClient") as process:
            clients.Tools("", "", "load", self.directory, go_linger_ms).franz_producers("host:1", "topic", BY_NAME[row])
        return list(process.call_args.args[2])

    def test_the_rows_that_measure_single_records_have_no_linger(self) -> None:
        older = ("latency-", "go-e2e-", "go-load-", "go-iops-")
        names = [row.name for row in ROWS if row.kind is Kind.LATENCY and not row.name.startswith(older)]
        for name in (*names, "sync-1", "sync-64"):
            self.assertIn("-linger-ms=0", self.flags(name, go_linger_ms=7), name)

    def test_a_synchronous_batch_keeps_the_linger_that_holds_it_together(self) -> None:
        flags = self.flags("lz4-small", go_linger_ms=0)
        self.assertLessEqual({"-compression=lz4", "-sync-records=10", "-clients=16", "-values=events"}, set(flags))
        self.assertNotIn("-linger-ms=0", flags)

    def test_events_are_distinct_compressible_json_of_the_exact_size(self) -> None:
        events = list(payloads.events(300, 200))
        self.assertEqual(({len(event) for event in events}, len(set(events))), ({300}, 200))
        self.assertEqual([json.dumps(json.loads(event), separators=(",", ":")) for event in events], events)
        self.assertTrue(2 < 300 * 200 / len(zlib.compress("".join(events).encode())) < 6)

    def test_the_input_of_a_command_repeats_the_events(self) -> None:
        (self.directory / "events-3").write_text("[1]\n[2]\n")
        plain, quoted = (payloads.Payloads(self.directory).command_input(3, 3, flag) for flag in (False, True))
        self.assertEqual(plain.read_text(), "[1]\n[2]\n[1]\n")
        self.assertEqual(json.loads(quoted.read_text().splitlines()[1]), {"value": "[2]"})

    def test_a_command_must_print_every_record_whole(self) -> None:
        output, row = self.directory / "output", BY_NAME["cli-consume"]
        output.write_text(2 * ("x" * row.record_bytes + "\n"))
        commands.check_output(row, output, 2)
        with self.assertRaisesRegex(BenchmarkError, "expected 3 lines of output, but found 2"):
            commands.check_output(row, output, 3)
        output.write_text("x\nx\n")
        with self.assertRaisesRegex(BenchmarkError, "bytes of output"):
            commands.check_output(row, output, 2)


class Checks(unittest.TestCase):
    def setUp(self) -> None:
        def until(event: str, happened: Callable[[], bool], _: float) -> None:
            if not (happened() or happened()):
                raise BenchmarkError(f"timed out waiting for {event}")

        self.cluster = mock.Mock(until=until)

    def test_the_topic_must_have_exactly_the_acknowledged_records(self) -> None:
        self.cluster.records.side_effect = [9, 10, 9, 9, 11]
        checks.stored(self.cluster, BY_NAME["acks-1"], "topic", 10)
        for reason in ("waiting for 10 records in topic; found 9", "expected 10 records in topic, but found 11"):
            with self.assertRaisesRegex(BenchmarkError, reason):
                checks.stored(self.cluster, BY_NAME["acks-1"], "topic", 10)

    def test_commits_and_transactions_are_checked_by_their_effects(self) -> None:
        self.cluster.committed_offset.return_value = 2
        self.cluster.committed_keys.return_value = [b"key"] * 15
        for name, total in (("offset-commits", 64), ("transactions", 3)):
            checks.stored(self.cluster, BY_NAME[name], "topic", total)
            with self.assertRaises(BenchmarkError):
                checks.stored(self.cluster, BY_NAME[name], "topic", total + 1)

    def test_batches_must_have_the_codec_and_the_size(self) -> None:
        row, sent = BY_NAME["lz4-small"], parsed(clients.parse_franz, "batches 10 100 100 3000 1500").batches
        self.assertEqual(checks.batches(row, sent), {"records_per_batch": 10, "compression_ratio": 2})
        wrong = {"not compressed with lz4": Batches(10, 100, 50, 9, 9), "had 5.0 records": Batches(20, 100, 100, 9, 3)}
        for reason, batches in (*wrong.items(), ("not compressed", None)):
            with self.assertRaisesRegex(BenchmarkError, reason):
                checks.batches(row, batches)

    def test_a_compaction_must_keep_every_key_and_remove_the_older_records(self) -> None:
        checks.compacted([b"a", b"b", b"a"], distinct=2, uncompacted=1)
        for reason, keys in (("expected 2 keys", [b"a", b"a"]), ("left 4 records", [b"a", b"b", b"a", b"b"])):
            with self.assertRaisesRegex(BenchmarkError, reason):
                checks.compacted(keys, distinct=2, uncompacted=1)


class Summarizing(unittest.TestCase):
    def setUp(self) -> None:
        self.measured = run_of(
            ["defaults"],
            *both("go-6", mib_per_s=(100, 200), broker_cpu_s_per_gib=(2, 8)),
            *both("sync-1", operations_per_s=(100, 50), broker_cpu_us_per_operation=(8, 2), p99_ms=(1, 4)),
            *both("crash-restart", ready_s=(16, 2), ready_cpu_s=(8, 1)),
        )

    def test_rates_and_times_count_in_the_same_direction(self) -> None:
        text = section("summary", self.measured)
        self.assertIn("| Speed | 2.00 | 0.50 | `sync-1` | 1 of 3 | | CPU | 2.00 | 0.25 | `go-6` | 1 of 3 |", text)
        self.assertNotIn("Worst first", text)

    def test_the_list_starts_with_the_worst_row(self) -> None:
        lines = "| `sync-1` | 0.50 | 4.00 | 0.25 | | `go-6` | 2.00 | 0.25 | – | | `crash-restart` | 8.00 | 8.00 | – |"
        self.assertIn(lines, section("summary", self.measured, worst_first=True))

    def test_a_failed_row_is_named_and_a_linger_or_a_failover_does_not_count(self) -> None:
        others = [*both("go-e2e-6", p50_ms=(1, 9)), *both("failover", mib_per_s=(1, 9)), *both("acks-1", mib_per_s=(1, 9))]
        failed = Measurement("acks-1", "ottla", "flush", 2, error="timed out")
        text = section("summary", run_of(["defaults"], *self.measured.measurements, *others, failed))
        self.assertIn("| Speed | 2.00 | 0.50 | `sync-1` | 1 of 3 |", text)
        self.assertIn("Not counted, because a round has no result: `acks-1`.", text)

    def test_a_cold_kafka_is_pointed_out(self) -> None:
        self.measured.measurements[0].metrics["cold"] = True
        self.assertIn("`go-6`¶. ¶ The JIT compiler was still busy.", section("summary", self.measured))

    def test_a_command_is_compared_with_kcat_on_ottla(self) -> None:
        kcat = both("kcat-produce", mib_per_s=(50, 100), total_cpu_s_per_gib=(1, 10))
        _, http = both("http-stream", mib_per_s=(0, 25), total_cpu_s_per_gib=(0, 30))
        text = section("commands", run_of(["defaults"], *kcat, http))
        self.assertIn("| HTTP, one stream | – | 25.0 | – / – | – / – | 0.25 | 3.00 |", text)

    def test_two_builds_are_judged_by_the_rows_own_metric(self) -> None:
        for row, metric, verdict in (("crash-restart", "ready_s", "slower"), ("sync-1", "operations_per_s", "faster")):
            self.assertIn(f"`{row}`: new is {verdict}.", report(*invented_rounds(metric, [1.09, 1.11] * 2, row)))
