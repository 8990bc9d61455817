"""A cluster link with credentials, a mirror, a promoted topic and a copied ACL, and its source cluster."""

from collections.abc import Iterator
from contextlib import contextmanager

from checks import expect
from fixture import (
    ADMIN,
    DATA,
    KAFKA_PORT,
    await_values,
    expect_rejected,
    node_command,
    ottla,
    properties_file,
)
from support import WORK, spawn, wait_for

SOURCE_ADDRESS = f"127.0.0.1:{KAFKA_PORT + 3}"
SOURCE = ADMIN | {"bootstrap.servers": SOURCE_ADDRESS}
# relocate.c redirects this port to the source.
STORED_ADDRESS = "127.0.0.1:1"
ACL = "reader --operation read --topic events"


@contextmanager
def source_cluster() -> Iterator[None]:
    settings = {
        "node.id": "1",
        "listeners": f"SASL_PLAINTEXT://{SOURCE_ADDRESS}",
        "ottla.bootstrap.voters": "1",
        "ottla.cluster.secret.file": str(DATA / "source.secret"),
    }
    process = spawn(node_command("source", 3, settings), WORK / "source.log")
    try:
        wait_for("the source cluster", lambda: ottla("user list", SOURCE), 180)
        yield
    finally:
        process.terminate()
        process.wait()


def commit_and_await_copy(offset: int) -> None:
    ottla(f"group reset-offsets linked --topic events --to-offset {offset} --execute", SOURCE)
    wait_for(
        "the copied offset",
        lambda: [one["committed"] for one in ottla("group describe linked")[0]["partitions"]] == [offset],
    )


def write() -> None:
    ottla(f"cert secret --file {DATA}/source.secret")
    with source_cluster():
        for topic in ("events", "promoted", "excluded"):
            ottla(f"topic create {topic}", SOURCE)
            ottla(f"produce {topic}", SOURCE, "one\ntwo\n")
        ottla(f"acl add {ACL}", SOURCE)
        ottla(
            f"link create east --source {STORED_ADDRESS} --source-config {properties_file(SOURCE)} "
            "--prefix east. --exclude-topics excluded --no-schemas --sync-interval 1s --throttle 10MiB"
        )
        await_values("east.events", ["one", "two"])
        commit_and_await_copy(1)
        wait_for("the copied ACL", lambda: ottla("acl list reader"))
        ottla("link promote east --topic east.promoted --quiet-period 1s --timeout 90s")


def link_resumes() -> None:
    """a link logs in with its stored credentials and continues with records, topics, offsets and ACLs"""
    await_values("east.events", ["one", "two"])
    expect(len(ottla("acl list reader")), 1, "the copied ACLs")
    with source_cluster():
        ottla("topic create added", SOURCE)
        for topic in ("promoted", "events", "added"):
            ottla(f"produce {topic}", SOURCE, "three\n")
        ottla(f"acl remove {ACL}", SOURCE)
        await_values("east.events", ["one", "two", "three"])
        await_values("east.added", ["three"])
        commit_and_await_copy(3)
        wait_for("the removal of the copied ACL", lambda: ottla("acl list reader") == [])
    expect([row for row in ottla("topic list") if row["topic"] == "east.excluded"], [], "excluded mirrors")
    expect_rejected("produce east.events", ADMIN, "mirror")
    ottla("produce east.promoted", stdin="local\n")
    await_values("east.promoted", ["one", "two", "local"])


CHECKS = [link_resumes]
