"""`ottla connect mirror`, `resync` and `compare`, and `ottla topic to-iceberg --mirror`, as a user runs them."""

import sys

from mirror_commands import comparisons, plans, resyncs
from mirror_commands.commands import WORKER
from support import run_suite

if __name__ == "__main__":
    with WORKER:
        sys.exit(run_suite([*plans.CHECKS, *comparisons.CHECKS, *resyncs.CHECKS], concurrency=2))
