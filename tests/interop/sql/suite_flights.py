"""The tutorial on all 336,776 flights."""

import sys

import tutorial
from server import Server, service_settings
from support import run_suite


def all_flights() -> None:
    """the tutorial's results over all flights equal DuckDB's"""
    with Server(service_settings()) as server:
        tutorial.run(server, every=1, seconds=1200)
        server.stop()


if __name__ == "__main__":
    sys.exit(run_suite([all_flights], label="sql"))
