"""Ends nodes of a cluster under stock clients, and prints what the clients saw of it.

    run.py SYSTEM kill|stop|rolling ROUNDS BOOTSTRAP LOG RESULTS COMMAND…

The lines of the table are appended to RESULTS as well. Each COMMAND runs a node, from node 1 on.
`kill` kills the leader of a partition with SIGKILL, `stop` stops it with SIGTERM, and `rolling`
stops and starts every node, one after the other; ROUNDS times.

A gap is the longest time without an acknowledgement (or a read, where it says so): around a node's
end; the worst in five seconds before one (quiet), which this machine does by itself; and the worst
while a node comes back. Where both clients write to one partition, `either` says how long nobody's
writes to it were acknowledged: clients pause by themselves, too.
"""

import gc
import math
import signal
import statistics
import sys
import time
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import chain, pairwise

from cluster import PATIENCE_S, Cluster, client, disk_probe, until

CLIENTS = ("librdkafka", "java")
EITHER = "either"
RATE = 200
ROLLING_PARTITIONS, ROLLING_RATE = 6, 600
# librdkafka tries a node that it lost again after up to ten seconds (reconnect.backoff.max.ms).
RECONNECTED_S = 11
# Until then the compilers of the JVMs take a third of a small machine.
WARM_S = 60
# Before a node's end, for comparison: what this machine does by itself.
QUIET_NS = 5_000_000_000


def tell(line):
    """A line of the table."""
    print(line, flush=True)
    with open(sys.argv[6], "a", encoding="utf-8") as results:
        print(line, file=results)


def longest_gap(events, from_ns, to_ns=None):
    """The longest time that a partition was without an event, between the two or from then on: how
    long, and until when."""
    last, longest = {}, (0, from_ns)
    for event in events:
        if from_ns <= event.at_ns and (to_ns is None or event.at_ns <= to_ns):
            longest = max(longest, (event.at_ns - last.get(event.partition, from_ns), event.at_ns))
            last[event.partition] = event.at_ns
    if to_ns is not None:
        longest = max([longest, *((to_ns - at_ns, to_ns) for at_ns in last.values())])
    return longest


def longest_gap_ms(events, from_ns, to_ns=None):
    return longest_gap(events, from_ns, to_ns)[0] / 1e6


def quiet_ms(events, ended_ns):
    """The longest gap of a partition shortly before one of these ends."""
    return max(longest_gap_ms(events, at_ns - QUIET_NS, at_ns) for at_ns in ended_ns)


def first_after(acks, at_ns):
    """The first acknowledgement of a record that was due after `at_ns`, in ms after that."""
    found = [ack.at_ns for ack in acks[-RATE * PATIENCE_S:] if ack.due_ns > at_ns]
    return (min(found) - at_ns) / 1e6 if found else None


def wrong(cluster, topic, loads):
    """What is lost, doubled and out of order of what was acknowledged."""
    found = defaultdict(list)
    for partition, offset, value in cluster.read_all(topic):
        found[partition, value.split(":")[0]].append((int(value.split(":")[1]), offset))
    verdicts = {}
    for load in loads:
        acknowledged = defaultdict(set)
        for ack in load.acks:
            acknowledged[ack.partition].add((int(ack.value.split(":")[1]), ack.offset))
        lost = doubled = disordered = 0
        for partition, name in found.keys() | {(one, load.name) for one in acknowledged}:
            if name == load.name:
                numbers = [number for number, _ in found[partition, name]]
                lost += len(acknowledged[partition] - set(found[partition, name]))
                doubled += len(numbers) - len(set(numbers))
                disordered += sum(later < earlier for earlier, later in zip(numbers, numbers[1:]))
        verdicts[load.name] = (lost, doubled, disordered)
    return verdicts


def rounds_of_ends(cluster, topic, loads, kind, rounds):
    """Ends the leader again and again; for each load, and for either, what each round brought."""
    found = defaultdict(Rounds)
    for number in range(1, rounds + 1):
        leader = cluster.leader(topic)
        at_ns, took_s = cluster.end(leader, kind)
        until("writes go on", lambda: all(first_after(load.acks, at_ns) for load in loads))
        time.sleep(1)
        started_ns = time.monotonic_ns()
        cluster.start(leader)
        cluster.in_sync(topic)
        back_ns = time.monotonic_ns()
        time.sleep(RECONNECTED_S)
        views = {load.name: list(load.acks) for load in loads}
        views[EITHER] = sorted(chain(*views.values()), key=lambda ack: ack.at_ns)
        said = []
        for name, acks in views.items():
            one = found[name]
            one.resumed.append(first_after(acks, at_ns))
            one.gaps.append(longest_gap_ms(acks, at_ns - QUIET_NS // 10, started_ns))
            one.back.append(longest_gap_ms(acks, started_ns, back_ns))
            one.quiet.append(quiet_ms(acks, [at_ns]))
            said.append(f"{name} {one.resumed[-1]:.0f} (gap {one.gaps[-1]:.0f})")
        ended = f"node {leader}, ended in {took_s:.2f} s"
        print(f"  round {number}: {ended}; ms:", ", ".join(said), flush=True)
    return found


def ends(system, cluster, mode, rounds):
    topic = f"failover-{mode}"
    cluster.create(topic, 1)
    loads = [client(name, "produce", cluster.bootstrap, topic, 1, RATE).start() for name in CLIENTS]
    try:
        until("both clients write", lambda: all(load.acks for load in loads))
        time.sleep(RECONNECTED_S)
        kind = signal.SIGKILL if mode == "kill" else signal.SIGTERM
        found = rounds_of_ends(cluster, topic, loads, kind, rounds)
    finally:
        for load in loads:
            load.stop()
    verdicts = wrong(cluster, topic, loads)
    three = f"{'median':>8}{'p90':>8}{'worst':>8}"
    tell(f"{'':19} {'next acknowledged write, ms':>28}  {'longest gap, ms':>24}"
         f"{'worst gap, ms':>16}")
    tell(f"{mode:7} {'client':11}     {three}  {three}{'quiet':>8}{'back':>8}"
         f"{'records':>9}{'errors':>8}{'lost':>6}{'doubled':>8}{'disorder':>9}")
    good = True
    for load in loads:
        lost, doubled, disordered = verdicts[load.name]
        tell(f"{system:7} {load.name:11}     {found[load.name]}"
             f"{len(load.acks):9}{len(load.errors):8}{lost:6}{doubled:8}{disordered:9}")
        good = good and not (lost or doubled or disordered)
        show_errors(load)
    tell(f"{system:7} {EITHER:11}     {found[EITHER]}")
    return good


@dataclass
class Rounds:
    """What each round brought those that write, in ms."""

    # From the node's end to the first acknowledgement of a record that was due after it.
    resumed: list = field(default_factory=list)
    # The longest gap until the node is started again, while it comes back, and before its end.
    gaps: list = field(default_factory=list)
    back: list = field(default_factory=list)
    quiet: list = field(default_factory=list)

    def __str__(self):
        figures = [*spread(self.resumed), *spread(self.gaps), max(self.quiet), max(self.back)]
        cells = [f"{figure:8.0f}" for figure in figures]
        return f"{''.join(cells[:3])}  {''.join(cells[3:])}"


def spread(figures):
    """Median, p90 and worst."""
    ordered = sorted(figures)
    return statistics.median(ordered), ordered[math.ceil(len(ordered) * 0.9) - 1], ordered[-1]


def show_errors(load):
    for error in list(dict.fromkeys(load.errors))[:5]:
        print(f"  {load.name}: {error}")


def show_restarts(restarts, views, stalls):
    """The longest gaps from each stop until the next, when they began, and the disk's part in them."""
    gaps_ms = defaultdict(list)
    for number, (from_ns, to_ns) in enumerate(restarts, 1):
        said = []
        for name, events in views.items():
            gap_ns, end_ns = longest_gap(events, from_ns, to_ns)
            gaps_ms[name].append(gap_ns / 1e6)
            stalled_ns = sum(max(0, min(to, end_ns) - max(at, end_ns - gap_ns)) for at, to in stalls)
            disk = f" (the disk stalled for {stalled_ns / 1e6:.0f})" if stalled_ns else ""
            after_s = (end_ns - gap_ns - from_ns) / 1e9
            said.append(f"{name} {gap_ns / 1e6:.0f} at {after_s:.2f} s{disk}")
        print(f"  restart {number}: longest gap, ms:", ", ".join(said))
    for name, gaps in gaps_ms.items():
        print("  {}: median {:.0f} ms, p90 {:.0f}, worst {:.0f}".format(name, *spread(gaps)))


def rolling(system, cluster, rounds):
    topic = "rolling"
    cluster.create(topic, ROLLING_PARTITIONS)
    at = cluster.bootstrap
    writers = [
        client(name, "produce", at, topic, ROLLING_PARTITIONS, ROLLING_RATE).start()
        for name in CLIENTS
    ]
    readers = [client(name, "consume", at, topic, f"group-{name}").start() for name in CLIENTS]
    loads = writers + readers
    disk = disk_probe(cluster).start()
    try:
        until("all clients are at work", lambda: all(load.acks or load.reads for load in loads))
        time.sleep(WARM_S)
        ended_ns = []
        for _ in range(rounds):
            for node in cluster.commands:
                at_ns, took_s = cluster.end(node, signal.SIGTERM)
                ended_ns.append(at_ns)
                cluster.start(node)
                for one in (topic, "__consumer_offsets"):
                    cluster.in_sync(one)
                print(f"  node {node} was stopped in {took_s:.2f} s, and is back", flush=True)
                time.sleep(RECONNECTED_S)
        over_ns = time.monotonic_ns()
        for load in writers:
            load.stop()
        acks = sorted(chain(*(writer.acks for writer in writers)), key=lambda ack: ack.at_ns)
        end = time.monotonic() + 60
        while any(len(reader.reads) < len(acks) for reader in readers):
            if time.monotonic() > end:
                break
            time.sleep(0.1)
        # For what would come twice.
        time.sleep(2)
    finally:
        for load in [*loads, disk]:
            if load.process.poll() is None:
                load.stop()
    views = {writer.name: writer.acks for writer in writers} | {EITHER: acks}
    views |= {f"{reader.name} reading": reader.reads for reader in readers}
    show_restarts(pairwise([*ended_ns, over_ns]), views, disk.stalls)
    tell(f"{'rolling':7} {'client':11} {'written':>9}{'errors':>8}{'read':>9}{'errors':>8}"
         f"{'lost':>6}{'doubled':>8}{'disorder':>9}"
         f"{'longest gap of a partition, ms: writing':>41}{'quiet':>7}{'reading':>9}{'quiet':>7}")
    good = True
    for writer, reader in zip(writers, readers):
        lost, doubled, disordered = unread(acks, reader)
        tell(f"{system:7} {writer.name:11} {len(writer.acks):9}{len(writer.errors):8}"
             f"{len(reader.reads):9}{len(reader.errors):8}{lost:6}{doubled:8}{disordered:9}"
             f"{longest_gap_ms(writer.acks, ended_ns[0]):41.0f}"
             f"{quiet_ms(writer.acks, ended_ns):7.0f}"
             f"{longest_gap_ms(reader.reads, ended_ns[0]):9.0f}"
             f"{quiet_ms(reader.reads, ended_ns):7.0f}")
        good = good and not (lost or doubled or disordered or writer.errors or reader.errors)
        show_errors(writer)
        show_errors(reader)
    tell(f"{system:7} {EITHER:11} {len(acks):9}{'':48}"
         f"{longest_gap_ms(acks, ended_ns[0]):41.0f}{quiet_ms(acks, ended_ns):7.0f}")
    return good


def unread(acks, reader):
    """What a group did not get, got twice, or out of order."""
    places = [(read.partition, read.offset) for read in reader.reads]
    lost = {(ack.partition, ack.offset) for ack in acks} - set(places)
    by_writer = defaultdict(list)
    for read in reader.reads:
        name, number = read.value.split(":")[:2]
        by_writer[read.partition, name].append(int(number))
    doubled = sum(len(numbers) - len(set(numbers)) for numbers in by_writer.values())
    pairs = (pair for numbers in by_writer.values() for pair in zip(numbers, numbers[1:]))
    return len(lost), doubled, sum(later < earlier for earlier, later in pairs)


def main():
    system, mode, rounds, bootstrap, log, _, *commands = sys.argv[1:]
    # A collection over all events stops the listeners, whose pipes fill, and the clients with them.
    gc.disable()
    # So that what was started ends with this.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    cluster = Cluster(bootstrap, commands, log)
    try:
        cluster.start_all()
        if mode == "rolling":
            good = rolling(system, cluster, int(rounds))
        else:
            good = ends(system, cluster, mode, int(rounds))
    finally:
        cluster.end_all()
    sys.exit(0 if good else 1)


main()
