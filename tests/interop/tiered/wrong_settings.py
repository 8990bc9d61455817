"""Wrong settings for the store, on clusters of one node."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

import store
from checks import Failed, expect, expect_true
from deployment import (
    OTTLA,
    SINGLE,
    address,
    attempt,
    config_file,
    disk,
    local_start,
    metric,
    ottla,
    secret_file,
    wipe,
)
from store import Settings
from support import WORK, spawn, wait_for

PREFIX = "single"
ADDRESS = address(SINGLE, "kafka")
WRONG_CREDENTIAL = {"ottla.remote.access.key": store.WRONG_SECRET}
MISSING_BUCKET = store.settings(PREFIX, "missing")
CAUSES = [(WRONG_CREDENTIAL, "check the credentials"), (MISSING_BUCKET, "create the bucket")]


def config(changes: Settings) -> str:
    own = {"ottla.bootstrap.voters": str(SINGLE), "ottla.cluster.secret.file": str(secret_file("single"))}
    return config_file(SINGLE, own | store.settings(PREFIX) | changes)


@contextmanager
def running(changes: Settings, state: str) -> Iterator[None]:
    node = spawn([OTTLA, "server", config(changes)], WORK / f"node-{SINGLE}.log")
    try:
        wait_for(f"the state {state}", lambda: metric(SINGLE, f'ottla_remote_store_state{{state="{state}"'))
        yield
    finally:
        node.terminate()
        node.wait()


def expect_rejected(command: str, changes: Settings, advice: str) -> None:
    before = store.objects(PREFIX)
    done = attempt(f"{command} --config {config(changes)}")
    error = done.stderr.strip().rpartition("\n")[2]
    expect_true(done.returncode > 0 and error.startswith("error") and advice in error, f"no {advice!r} in {done}")
    for secret in (store.WRONG_SECRET, store.settings(PREFIX)["ottla.remote.access.key"]):
        expect_true(secret not in done.stdout + done.stderr, f"ottla {command} printed a secret")
    expect(store.objects(PREFIX), before, f"the objects after {error!r}")
    try:
        store.objects(PREFIX, "missing")
    except Failed as failure:
        expect_true("404" in str(failure), str(failure))
    else:
        raise Failed(f"ottla {command} created the missing bucket")


def new_cluster() -> None:
    """a new node rejects a wrong credential and a missing bucket, changes nothing, and starts with the right ones"""
    for changes, advice in CAUSES:
        expect_rejected("server", changes, advice)
    with running({}, "ready"):
        ottla("topic create kept -c remote.storage.enable=true -c local.retention.ms=1", bootstrap=ADDRESS)
        ottla("produce kept", "evicted\n", ADDRESS)
        wait_for("the eviction", lambda: local_start(SINGLE, "kept") == 1)
    expect_true(f"{PREFIX}/cluster.json" in store.objects(PREFIX), "the store has no cluster.json")


def used_cluster() -> None:
    """a node that has used the store serves its local records with wrong settings, and uploads them afterwards"""
    before = store.objects(PREFIX)
    for offset, changes in enumerate([WRONG_CREDENTIAL, MISSING_BUCKET, store.settings("cluster")], 1):
        with running(changes, "rejected"):
            ottla("produce kept", "local\n", ADDRESS)
            expect(ottla(f"consume kept -p 0 --offset {offset} -n 1", bootstrap=ADDRESS), "local\n", "the new record")
        expect((store.objects(PREFIX), local_start(SINGLE, "kept")), (before, 1), "the objects and the local start")
    with running({}, "ready"):
        wait_for("the eviction", lambda: local_start(SINGLE, "kept") == 4)
        found = ottla("consume kept --from-beginning --until-end", bootstrap=ADDRESS)
        expect(found.split(), ["evicted", "local", "local", "local"], "the records")


def foreign_prefix() -> None:
    """a new cluster rejects the prefix of another one, and changes nothing"""
    wipe(SINGLE)
    expect_rejected("server", {"ottla.cluster.secret.file": str(secret_file("other"))}, "belongs to cluster")
    wipe(SINGLE)
    expect_rejected("server", {}, "run `ottla cluster restore`")


def restore() -> None:
    """a restore rejects a wrong credential, bucket, prefix or key, and changes nothing"""
    wipe(SINGLE)
    wrong_key = {"ottla.remote.encryption.key": "another key that also has enough characters"}
    wrong_prefix = store.settings(f"{PREFIX}-unused")
    for changes, advice in [*CAUSES, (wrong_prefix, "no cluster has used"), (wrong_key, "encrypted with a key")]:
        expect_rejected("cluster restore", changes, advice)
        expect_true(not disk(SINGLE).exists(), f"the restore created {disk(SINGLE)}")


CHECKS = [new_cluster, *([used_cluster] if os.environ["LONG"] else []), foreign_prefix, restore]
