"""The rehearsals of docs/runbooks/object-store.md. The store is a directory."""

from collections.abc import Iterator
from contextlib import contextmanager

from checks import expect
from deployment import disk, local_start, report
from incident import (
    BUCKET,
    Incident,
    create_topic,
    mount,
    must,
    rehearsal,
    traffic,
    write,
)
from ledger import Reader
from store import Settings
from support import WORK, wait_for
from topics import scan

TIERED = {"remote.storage.enable": "true"}
# The store's path is a link to this.
VOLUME = WORK / "volume"


def start_with_store(incident: Incident, settings: Settings | None = None) -> None:
    mount(VOLUME)
    BUCKET.symlink_to(VOLUME)
    incident.start({"ottla.remote.url": f"file://{BUCKET}"} | (settings or {}))


def evict_orders() -> None:
    """Leaves 100 records only in the store."""
    create_topic("orders", [1], configs=TIERED | {"local.retention.ms": "1"})
    write("orders", 100)
    wait_for("the eviction", lambda: local_start(1, "orders") == 100)


@contextmanager
def reading_orders() -> Iterator[None]:
    """A consumer requests the evicted records during the block, and must get all afterwards."""
    with Reader() as reader:
        reader.seek("orders", 0)
        yield
        reader.read(100)


@rehearsal("ObjectStoreUnavailable", "RemoteReadsFail", "MetadataBackupIsLate", "DiskFillsWithoutStore")
def store_outage(incident: Incident) -> None:
    """the store is unreachable, and returns"""
    mount(disk(1), "size=512m")
    start_with_store(incident)
    evict_orders()
    create_topic("clicks", [1], configs=TIERED)
    # A link to itself fails each request with an I/O error, which counts as an outage.
    must(f"ln -sfT {BUCKET} {BUCKET}")
    with reading_orders():
        with traffic("clicks", 10_000):
            must("ottla topic create later")
            incident.await_alert("RemoteReadsFail").run("rate(")
            incident.await_alert("MetadataBackupIsLate").run("journalctl")
            incident.await_alert("ObjectStoreUnavailable").run("doctor", "remote check")
            runbook = incident.await_alert("DiskFillsWithoutStore")
            runbook.run("doctor", "quota set")
        must(f"ln -sfT {VOLUME} {BUCKET}")


@rehearsal("ObjectStoreRejected")
def missing_bucket(incident: Incident) -> None:
    """the bucket disappears, and returns"""
    start_with_store(incident)
    evict_orders()
    BUCKET.unlink()
    incident.await_alert("ObjectStoreRejected", state="rejected").run("doctor")
    BUCKET.symlink_to(VOLUME)


@rehearsal("StoreRequestsFail", "ArchiveErrors")
def denied_writes(incident: Incident) -> None:
    """the store denies writes, and then allows them"""
    start_with_store(incident)
    evict_orders()
    # This fails while a file is open for writing.
    wait_for("a read-only store", lambda: must(f"mount -o remount,ro {VOLUME}") == "")
    with traffic("orders"):
        incident.await_alert("ArchiveErrors")
        incident.await_alert("StoreRequestsFail", code="denied").run("doctor", "remote check")
        must(f"mount -o remount,rw {VOLUME}")
        incident.await_end()


@rehearsal("OutageMarginLow")
def low_margin(incident: Incident) -> None:
    """local copies of uploaded records leave little space, and are evicted"""
    mount(disk(1), "size=128m")
    start_with_store(incident)
    create_topic("clicks", [1], configs=TIERED)
    write("clicks", 640, 100_000)
    # The restart removes that burst from the rate of writes.
    incident.stop(1)
    incident.spawn(1)
    with traffic("clicks", 3000):
        incident.await_alert("OutageMarginLow").run("doctor", "config set")
        wait_for("the eviction", lambda: local_start(1, "clicks"))
        incident.await_end()


@rehearsal("UploadLag", "RecoveryPointOld")
def late_uploads(incident: Incident) -> None:
    """a topic's setting and then a rate limit delay the uploads, and are removed"""
    start_with_store(incident)
    create_topic("orders", [1], configs=TIERED | {"remote.copy.lag.ms": "172800000", "remote.copy.lag.bytes": "1000000000"})
    write("orders", 100)
    incident.await_alert("RecoveryPointOld").run("topic describe", "config unset")
    incident.await_end()
    must("ottla config set --brokers remote.log.manager.copy.max.bytes.per.second=1024")
    with traffic("orders", 10_000):
        incident.await_alert("UploadLag", kind="tiered").run("topic describe", "config unset")
        incident.await_end()


@rehearsal("RemoteRecordsUnreadable", "ArchiveProblem")
def lost_object(incident: Incident) -> None:
    """an object of evicted records is lost, and its records are given up"""
    start_with_store(incident)
    evict_orders()
    for chunk in BUCKET.glob("topics/*/*/0/chunks/*"):
        chunk.unlink()
    write("orders", 10)
    with Reader() as reader:
        reader.seek("orders", 0)
        incident.await_alert("RemoteRecordsUnreadable")
        runbook = incident.await_alert("ArchiveProblem", problem="missing")
        runbook.run("doctor", "journalctl", "delete-records")
    expect(len(list(scan("orders"))), 10, "the later records")


@rehearsal("RestoreFails")
def incomplete_restore(incident: Incident) -> None:
    """a deleted topic's restore lacks an object, and the loss is accepted"""
    start_with_store(incident)
    evict_orders()
    earlier = set(BUCKET.glob("topics/*/*/0/chunks/*"))
    write("orders", 10)
    wait_for("the eviction", lambda: local_start(1, "orders") == 110)
    must("ottla topic delete orders")
    wait_for("the deleted topic", lambda: report("topic restore --dry-run"))
    for chunk in set(BUCKET.glob("topics/*/*/0/chunks/*")) - earlier:
        chunk.unlink()
    must("ottla topic restore orders")
    incident.await_alert("RestoreFails").run("journalctl", "--accept-loss")
    incident.await_end()
    expect(len(list(scan("orders"))), 100, "the restored records")
