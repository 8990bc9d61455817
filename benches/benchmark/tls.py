"""TLS for the column with equal guarantees: one certificate for all nodes, and the settings that use it."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

from .results import BenchmarkError

SECURE_LIB = Path(__file__).parents[2] / "scripts" / "lib" / "secure.sh"


@dataclass(frozen=True)
class Certificates:
    directory: Path

    @staticmethod
    def create(directory: Path) -> Certificates:
        script = 'set -e; . "$0"; create_ca "$1" ca; issue_certificate "$1" ca node'
        if subprocess.run(["bash", "-c", script, str(SECURE_LIB), str(directory)], check=False).returncode:
            raise BenchmarkError("cannot create the certificates of the column `equal`; install openssl")
        return Certificates(directory)

    @property
    def ca(self) -> Path:
        return self.directory / "ca.crt"

    def node_settings(self, system: str) -> list[str]:
        """Both systems' client listeners are named PLAINTEXT. Ottla always encrypts between nodes."""
        settings = ["ssl.keystore.type=PEM", f"ssl.keystore.location={self.directory / 'node.pem'}"]
        if system != "kafka":
            return [*settings, "listener.security.protocol.map=PLAINTEXT:SSL"]
        settings += ["ssl.truststore.type=PEM", f"ssl.truststore.location={self.ca}"]
        return [
            *settings,
            "listener.security.protocol.map=PLAINTEXT:SSL,CONTROLLER:SSL",
            "inter.broker.listener.name=PLAINTEXT",
        ]

    def rdkafka_settings(self) -> dict[str, str]:
        return {"security.protocol": "SSL", "ssl.ca.location": str(self.ca)}

    def java_settings(self) -> list[str]:
        return ["security.protocol=SSL", "ssl.truststore.type=PEM", f"ssl.truststore.location={self.ca}"]
