"""Writes a crash fixture with the binaries of a release."""

import json
import signal
import subprocess

import stored_journal
from checks import REPLICAS, expect, outcome, report
from fixture import (
    ARCHIVE,
    DATA,
    FACTS,
    METADATA_VERSION,
    NAME,
    PASSWORD,
    WRITTEN_S,
    areas,
    features,
    files_with,
    ottla,
    set_clock,
    start_nodes,
)
from support import WORK

BROKER_AREAS = ["security", "roles", "schemas", "link", "groups", "queues", "transactions", "tiered", "journal"]
# These are clients, so the number of nodes does not affect what they store.
CLIENT_AREAS = ["connectors", "mysql", "hidden", "problems", "iceberg", "mirror", "queries", "values", "masks"]


def write() -> None:
    FACTS["areas"] = BROKER_AREAS + (CLIENT_AREAS if REPLICAS == 1 else [])
    ottla(f"cert secret --file {DATA}/cluster.secret")
    (DATA / "bucket").mkdir()
    with start_nodes() as nodes:
        FACTS["level"] = features()[METADATA_VERSION]["level"]
        for area in areas():
            area.write()
        # The restart writes checkpoints, producer snapshots and SST files.
        for index in range(REPLICAS):
            nodes.stop(index)
            nodes.restart(index)
        for area in areas():
            if hasattr(area, "write_before_crash"):
                area.write_before_crash()
        # No node may observe the crash of another.
        nodes.signal_all(signal.SIGSTOP)
    stored_journal.drop_unsynced_bytes()


def pack() -> None:
    (DATA / "facts.json").write_text(json.dumps(FACTS, indent=1))
    # RocksDB's text logs.
    for path in [*DATA.rglob("LOG"), *DATA.rglob("LOG.old.*")]:
        path.unlink()
    for text in (str(WORK), PASSWORD):
        expect(files_with(text), [], f"the files that contain {text}")
    options = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=2026-01-01"]
    subprocess.run(["tar", "-cf", ARCHIVE, "-I", "gzip -9n", *options, "-C", DATA, "."], check=True)


if __name__ == "__main__":
    DATA.mkdir()
    set_clock(WRITTEN_S)
    write()
    pack()
    report(NAME, [outcome(NAME, f"wrote {ARCHIVE.stat().st_size} bytes", None)])
