"""Kills and restarts the PostgreSQL server that `run` has prepared."""

import os
import signal
import subprocess
from contextlib import suppress
from typing import Self

from database import Database
from support import WORK, spawn, wait_for


class Postgres:
    """The PostgreSQL server. Leaving the `with` block stops it if it was restarted."""

    def __init__(self) -> None:
        self.pid = int(os.environ["POSTGRES_PID"])
        self.process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process:
            self.process.send_signal(signal.SIGQUIT)
            self.process.wait()

    def kill(self) -> None:
        """Kills the postmaster and all its children. It is frozen first, so that it starts no more."""
        os.kill(self.pid, signal.SIGSTOP)
        children = subprocess.run(["pgrep", "-P", str(self.pid)], capture_output=True, check=True).stdout.split()
        for pid in [*map(int, children), self.pid]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        if self.process:
            self.process.wait()
        self.process = None

    def restart(self, database: Database) -> None:
        def probe() -> bool:
            # The server exits if a killed process still holds the shared memory.
            if not self.process or self.process.poll() is not None:
                self.process = spawn(os.environ["POSTGRES_COMMAND"].split(), WORK / "postgres-restarts.log")
                self.pid = self.process.pid
            return database.value("SELECT true")

        wait_for("PostgreSQL has recovered", probe)
