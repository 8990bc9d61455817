"""Starts the current binaries on a crash fixture, an hour after it was written."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import stored_journal
from fixture import ARCHIVE, DATA, FACTS, NAME, WRITTEN_S, areas, set_clock, start_nodes
from support import run_suite

if __name__ == "__main__":
    DATA.mkdir()
    subprocess.run(["tar", "-xzmf", ARCHIVE, "-C", DATA], check=True)
    FACTS.update(json.loads((DATA / "facts.json").read_text()))
    stored_journal.expect_no_other_copy()
    set_clock(WRITTEN_S + 3600)
    # The areas are independent, but the checks of each run in order.
    with start_nodes(), ThreadPoolExecutor(len(areas())) as pool:
        sys.exit(max(pool.map(lambda area: run_suite(area.CHECKS, label=NAME), areas())))
