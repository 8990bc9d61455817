"""The object store that `run` has started: its settings, its objects and its outages."""

import base64
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from xml.etree import ElementTree

from checks import Failed
from support import WORK, spawn, wait_for

Settings = dict[str, str]
KIND = os.environ["STORE"]
BUCKET = "test"
# A well-formed secret for both kinds of store.
WRONG_SECRET = base64.b64encode(b"this is not the secret of the store").decode()


def settings(prefix: str, bucket: str = BUCKET) -> Settings:
    """Returns a node's settings for a prefix."""
    if KIND == "s3":
        return {
            "ottla.remote.url": f"s3://{bucket}/{prefix}?endpoint={os.environ['OTTLA_TEST_S3']}",
            "ottla.remote.access.key.id": os.environ["OTTLA_TEST_S3_KEY"],
            "ottla.remote.access.key": os.environ["OTTLA_TEST_S3_SECRET"],
        }
    return {
        "ottla.remote.url": f"az://ottla/{bucket}/{prefix}?endpoint={os.environ['OTTLA_TEST_AZURE']}",
        "ottla.remote.access.key": os.environ["OTTLA_TEST_AZURE_KEY"],
    }


def request(*command: str) -> str:
    """Runs one of the shell functions that `run` exports."""
    done = subprocess.run(["bash", "-c", '"$@"', "-", *command], capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failed(f"{command}: {done.stderr.strip()}")
    return done.stdout


def objects(prefix: str, bucket: str = BUCKET) -> dict[str, str]:
    """Returns the ETag of each object whose name starts with `prefix`, without Ottla's help."""
    if KIND == "s3":
        listing = request("s3_curl", f"{os.environ['OTTLA_TEST_S3']}/{bucket}?list-type=2&prefix={prefix}")
        item, name, tag = ".//{*}Contents", "{*}Key", "{*}ETag"
    else:
        listing = request("azure_curl", "GET", bucket, f"comp=list&prefix={prefix}&restype=container")
        item, name, tag = ".//Blob", "Name", "Properties/Etag"
    return {one.findtext(name, ""): one.findtext(tag, "") for one in ElementTree.fromstring(listing).iterfind(item)}


class Server:
    def __init__(self) -> None:
        self.pid = int(os.environ[f"{KIND.upper()}_PID"])

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Requests get no response, and take effect late."""
        os.kill(self.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.pid, signal.SIGCONT)

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Connections are refused."""
        # Azurite loses its latest writes in a kill, and SeaweedFS is slow to stop in order.
        os.kill(self.pid, signal.SIGKILL if KIND == "s3" else signal.SIGTERM)
        wait_for("the store's exit", self.has_exited)
        try:
            yield
        finally:
            self.pid = spawn(os.environ[f"{KIND.upper()}_COMMAND"].split(), WORK / "store-restarts.log").pid
            wait_for("the store's restart", lambda: objects("cluster"))

    def has_exited(self) -> bool:
        try:
            return "State:\tZ" in Path(f"/proc/{self.pid}/status").read_text()
        except OSError:
            return True
