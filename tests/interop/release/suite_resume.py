"""Starts the current binaries on a crash fixture, an hour after it was written."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import stored_journal
from checks import expect
from fixture import (
    ARCHIVE,
    DATA,
    FACTS,
    METADATA_VERSION,
    NAME,
    WRITTEN_S,
    areas,
    features,
    ottla,
    set_clock,
    start_nodes,
)
from support import run_suite, wait_for

# The lowest metadata level at which this build runs.
OLDEST_LEVEL = 6


def await_highest_levels() -> None:
    def probe() -> bool:
        expect([row for row in features().values() if row["level"] != row["max_supported"]], [], "the lower features")
        return True

    wait_for("the highest levels", probe)


def data_is_migrated() -> None:
    """the first start raises every feature"""
    await_highest_levels()


def level_is_kept() -> None:
    """the metadata level stays until `ottla feature upgrade` raises it"""
    expect(features()[METADATA_VERSION]["level"], FACTS["level"], "the level")
    wait_for("the upgrade", lambda: ottla("feature upgrade") or True)
    await_highest_levels()


if __name__ == "__main__":
    DATA.mkdir()
    subprocess.run(["tar", "-xzmf", ARCHIVE, "-C", DATA], check=True)
    FACTS.update(json.loads((DATA / "facts.json").read_text()))
    stored_journal.expect_no_other_copy()
    set_clock(WRITTEN_S + 3600)
    for area in areas():
        if hasattr(area, "prepare"):
            area.prepare()
    # The areas are independent, but the checks of each run in order.
    with start_nodes(), ThreadPoolExecutor(len(areas())) as pool:
        status = max(pool.map(lambda area: run_suite(area.CHECKS, label=NAME), areas()))
        # The fixtures before level 6 do not record theirs.
        is_migrated = FACTS.get("level", 0) < OLDEST_LEVEL
        sys.exit(max(status, run_suite([data_is_migrated if is_migrated else level_is_kept], label=NAME)))
