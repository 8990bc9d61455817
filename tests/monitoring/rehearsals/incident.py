"""One rehearsal's nodes, faults and Prometheus, and the operator who follows the runbooks."""

import os
import re
import signal
import struct
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import rules
from checks import BOOTSTRAP, REPLICAS, Failed, expect, expect_true
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from deployment import OTTLA, address, config_file, disk, secret_file
from nodes import Nodes
from pages import Command, first_missing, runbooks
from prometheus import Prometheus
from store import Settings
from support import WORK, Json, wait_for
from topics import CLIENT, end_offsets, shared_admin
from workers import Worker

MIB = 1 << 20
BUCKET = WORK / "bucket"
TIMEOUT_S = 90
# A rehearsal's cluster has as many nodes as its topics have replicas.
NODES = range(1, REPLICAS + 1)


@dataclass(frozen=True)
class Rehearsal:
    play: Callable[[Incident], None]
    alerts: set[str]
    nodes: int


REHEARSALS: dict[str, Rehearsal] = {}


def rehearsal(*alerts: str, nodes: int = 1) -> Callable[[Callable[[Incident], None]], None]:
    """Registers a function that must see these alerts fire, and leave no alert behind."""

    def register(play: Callable[[Incident], None]) -> None:
        REHEARSALS[play.__name__] = Rehearsal(play, {f"Ottla{alert}" for alert in alerts}, nodes)

    return register


def shell(command: str, variables: Settings | None = None) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"OTTLA_BOOTSTRAP": BOOTSTRAP} | (variables or {})
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.run(["bash", "-c", command], cwd=WORK, env=environment, text=True, check=False, **streams)


def must(command: str) -> str:
    done = shell(command)
    expect(done.returncode, 0, f"the exit status of {command} ({done.stdout.strip()})")
    return done.stdout


def mount(directory: Path, options: str = "size=16g") -> None:
    """Mounts a volume, or changes its options. The host's free space then raises no alert."""
    directory.mkdir(exist_ok=True)
    must(f"mount -t tmpfs -o {'remount,' * directory.is_mount()}{options} tmpfs {directory}")


def create_topic(name: str, *replicas: list[int], configs: Settings | None = None) -> None:
    """Creates one partition for each list of nodes."""
    topic = NewTopic(name, len(replicas), replica_assignment=list(replicas), config=configs or {})
    shared_admin().create_topics([topic])[name].result(60)
    wait_for(f"the leaders of {name}", lambda: len(end_offsets([name])) == len(replicas))


def write(topic: str, count: int, size: int = 100) -> None:
    must(f"yes $(printf %0{size}d 0) | head -n {count} | ottla produce {topic} --partition 0")


@contextmanager
def repeated(action: Callable[[], object], period_s: float = 0.1) -> Iterator[None]:
    """Generates load in another thread."""
    stopped = threading.Event()

    def repeat() -> None:
        while not stopped.wait(period_s):
            action()

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
    thread.join()


@contextmanager
def traffic(topic: str, size: int = 100) -> Iterator[None]:
    """Sends ten records a second, whatever the errors are."""
    producer = Producer(CLIENT | {"client.id": "checkout", "message.timeout.ms": 5000})
    with repeated(lambda: (producer.produce(topic, bytes(size), partition=0), producer.poll(0))):
        yield
    producer.purge()


def set_syncs(node: int, fault: str) -> None:
    """Makes the syncs in a node's first log directory `fail`, `hang` or `slow`. An empty fault ends that."""
    (WORK / f"syncs-{node}").write_text(fault)


def set_clock(node: int, offset_minutes: int) -> None:
    # The node maps the file, so it must not shrink.
    file = os.open(WORK / f"clock-{node}", os.O_WRONLY | os.O_CREAT)
    os.write(file, struct.pack("q", offset_minutes * 60_000))
    os.close(file)


def metadata_directory(node: int) -> Path:
    return WORK / f"metadata-{node}"


def node_command(node: int, members: list[int], settings: Settings) -> list[str]:
    """Writes a node's config file, and mounts its volumes unless the rehearsal has."""
    for directory in (disk(node), metadata_directory(node)):
        if not directory.is_mount():
            mount(directory)
    if not (WORK / f"clock-{node}").exists():
        set_clock(node, 0)
    cluster = {
        "metadata.log.dir": str(metadata_directory(node)),
        "ottla.seeds": ",".join(address(member, "cluster") for member in members),
        "ottla.bootstrap.voters": ",".join(map(str, members)),
        "default.replication.factor": str(len(members)),
        "min.insync.replicas": "1",
        # The rehearsals share few cores, and only their own faults may fence a node.
        "ottla.cluster.failure.detector.timeout.ms": "2000",
        "ottla.quorum.election.timeout.ms": "1500",
    }
    if "ottla.cluster.tls.ca" not in settings:
        cluster["ottla.cluster.secret.file"] = str(secret_file(f"cluster-{members[0]}"))
    tools = os.environ["TOOLS"]
    faults = [f"FAULTY_DIRECTORY={disk(node)}/", f"FAULT_FILE={WORK}/syncs-{node}", f"CHAOS_CLOCK={WORK}/clock-{node}"]
    preload = f"LD_PRELOAD={tools}/syncs.so:{tools}/clock.so"
    return ["env", preload, *faults, OTTLA, "server", config_file(node, cluster | settings)]


class Incident:
    nodes: Nodes
    prometheus: Prometheus

    def __init__(self, processes: ExitStack) -> None:
        self.processes = processes
        self.worker: Worker | None = None
        self.fired: set[str] = set()
        self.followed: set[str] = set()
        # What stands for each example value on the pages.
        self.examples = {"/etc/ottla/ottla.toml": str(WORK / "node-1.properties"), "/mnt/archive": str(BUCKET)}

    def start(self, settings: Settings | None = None, own: dict[int, Settings] | None = None) -> None:
        """Starts the nodes, with `own` settings for some, and `worker` if it is set. Returns after the first scrapes."""
        merged = {node: (settings or {}) | (own or {}).get(node, {}) for node in NODES}
        self.nodes = Nodes([node_command(node, list(NODES), merged[node]) for node in NODES])
        self.processes.push(self.nodes)
        targets = {"ottla": [address(node, "http") for node in NODES], "ottla-connect": [self.worker.id] if self.worker else []}
        jobs = [{"job_name": job, "static_configs": [{"targets": addresses}]} for job, addresses in targets.items()]
        self.prometheus = self.processes.enter_context(Prometheus(jobs, rules.shortened(rules.with_links()), "1s"))
        self.nodes.await_healthy()
        if self.worker:
            self.processes.enter_context(self.worker)
        self.await_scrapes()

    def await_scrapes(self) -> None:
        """Waits for a new sample from each target. `increase` needs one from before a fault."""
        now = wait_for("Prometheus", lambda: self.prometheus.query("time()"))[0]
        self.prometheus.await_values({f"count(up == 1 and timestamp(up) > {now})": len(NODES) + bool(self.worker)})

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            self.nodes.kill(node - 1)

    def stop(self, node: int) -> None:
        self.nodes.stop(node - 1)

    def spawn(self, node: int) -> None:
        expect_true(self.nodes.processes[node - 1].poll() is not None, f"node {node} is already running")
        self.nodes.processes[node - 1] = self.nodes.spawn(node - 1)

    def await_alert(self, name: str, **labels: str) -> Runbook:
        """Waits until an alert fires with these labels, and opens its link."""
        wanted = labels | {"alertname": f"Ottla{name}"}

        def probe() -> Json:
            alerts = self.prometheus.alerts()
            for alert in alerts:
                if alert["state"] == "firing" and wanted.items() <= alert["labels"].items():
                    return alert
            raise Failed(f"the alerts are {[alert['labels'] for alert in alerts]}")

        annotations = wait_for(f"the alert {wanted}", probe, TIMEOUT_S)["annotations"]
        note(f"ALERT Ottla{name}: {annotations['summary']}")
        expect_true(not re.search(r"<no value>|<error|  |^ | $", annotations["summary"]), f"a gap in {annotations}")
        self.fired.add(wanted["alertname"])
        return Runbook(self, runbooks()[annotations["runbook_url"].removeprefix(rules.SITE)])

    def await_end(self, *names: str) -> None:
        """Waits until these alerts, or all, are neither firing nor pending."""

        def probe() -> bool:
            active = {alert["labels"]["alertname"].removeprefix("Ottla") for alert in self.prometheus.alerts()}
            expect(active & set(names or active), set(), "active alerts")
            return True

        # A node that is down has no alerts of its own, so they could seem to end with a restart.
        self.await_scrapes()
        wait_for("the end of the alerts", probe, TIMEOUT_S)

    def systemctl(self, verb: str, unit: str, node: int) -> None:
        if self.worker and (verb, unit) == ("start", "ottla-connect"):
            self.worker.start()
            return
        expect(unit, "ottla", "the unit")
        if verb == "reload":
            self.nodes.processes[node - 1].send_signal(signal.SIGHUP)
            return
        if verb != "start":
            self.stop(node)
        if verb != "stop":
            self.spawn(node)


def note(text: str) -> None:
    with (WORK / "transcript").open("a") as transcript:
        print(text, file=transcript)


@dataclass
class Runbook:
    incident: Incident
    commands: list[Command]

    def run(self, *fragments: str, node: int = 1) -> str:
        """Runs the next command that contains each fragment, on a node's host. Returns the last output."""
        for fragment in fragments:
            matching = [command for command in self.commands if fragment in command.text]
            expect_true(matching, f"the runbook has no command with {fragment!r}")
            command = next((one for one in matching if one.place not in self.incident.followed), matching[-1])
            output = self.execute(command, node)
            self.incident.followed.add(command.place)
        return output

    def execute(self, command: Command, node: int) -> str:
        """A command must print what the page shows, possibly after a while. If it shows nothing, it must succeed."""
        if command.is_query():
            return str(wait_for(f"a result of {command.text}", lambda: self.incident.prometheus.query(command.text)))
        if service := re.match(r"systemctl (start|stop|restart|reload) (\S+)", command.text):
            self.incident.systemctl(service[1], service[2], node)
            return ""
        outputs = []

        def probe() -> bool:
            status, output = self.type(command.text, node)
            outputs.append(output)
            if missing := first_missing(command.shown, output):
                raise Failed(f"the line {missing!r} is not in:\n{output}")
            expect_true(command.shown or status == 0, f"{command.text} exited with {status}: {output}")
            return True

        try:
            if command.shown:
                wait_for(f"the output of {command.text}", probe, TIMEOUT_S, period_s=0.5)
            else:
                probe()
        finally:
            note(f"$ {command.text}\n{''.join(outputs[-1:])}")
        return outputs[-1]

    def type(self, text: str, node: int) -> tuple[int, str]:
        """Runs a command line with the rehearsal's values in place of the examples, and the reverse in its output."""
        worker = self.incident.worker
        examples = self.incident.examples | {"/var/lib/ottla": str(disk(node)), "localhost:9644": address(node, "http")}
        variables = {"OTTLA_HTTP": address(node, "http"), "no_proxy": "*"}
        if worker:
            variables["OTTLA_CONNECT"] = f"http://{worker.id}"
        log = worker.log if worker and "-u ottla-connect" in text else WORK / f"node-{node}.log"
        for example, value in examples.items():
            text = text.replace(example, value)
        done = shell(f"journalctl() {{ cat {log}; }}\n{text}", variables)
        output = re.sub(rf"{WORK}/node-\d(?![.\w])", "/var/lib/ottla", done.stdout)
        for example, value in self.incident.examples.items():
            output = output.replace(value, example)
        return done.returncode, output
