"""Checks what the node reveals after the clients have run: its log, its metrics and its configs."""

import base64
import os

import secured
from checks import expect, expect_true, run
from confluent_kafka.admin import AdminClient, ConfigResource
from driver_confluent_kafka import SASL_SSL
from secured import DIRECTORY

SUPERUSER = os.environ["SUPERUSER"], os.environ["SUPERUSER_PASSWORD"]
VARIABLES = [
    "SUPERUSER_PASSWORD",
    "PLAIN_PASSWORD",
    "SCRAM_PASSWORD",
    "WRONG_PASSWORD",
    "STORE_PASSWORD",
    "TOKEN_KEY",
]


def spellings(secret):
    """A secret as text, in base64 and hex, and as Rust's `Debug` prints a vector of bytes."""
    data = secret.encode()
    return [secret, base64.b64encode(data).decode().rstrip("="), data.hex(), str(list(data))[1:-1]]


def expect_no_secret(text):
    secrets = [os.environ[name] for name in VARIABLES] + (DIRECTORY / "secrets").read_text().split()
    secrets += [":".join(SUPERUSER)]
    # The last lines of an RSA key hold only private values.
    secrets += (DIRECTORY / "node.key").read_text().splitlines()[-8:-2]
    found = [spelling for secret in secrets for spelling in spellings(secret) if spelling in text]
    expect([line[:300] for line in text.splitlines() if any(one in line for one in found)][:5], [], "leaks")


def log():
    """the debug log has no secret and no error"""
    text = (DIRECTORY / "server" / "log").read_text(errors="replace")
    expect_true("DEBUG" in text and SUPERUSER[0] in text, "the log has no debug line or no login")
    expect_no_secret(text)
    expect([line for line in text.splitlines() if " ERROR " in line or "panicked" in line][:5], [], "errors")


def metrics():
    """the metrics have no secret"""
    text = secured.http(f"http://{os.environ['SERVER_HTTP']}/metrics", *SUPERUSER)
    expect_true("ottla_replicas" in text, "the response has no metrics")
    expect_no_secret(text)


def configs():
    """DescribeConfigs returns no secret"""
    login = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": SUPERUSER[0], "sasl.password": SUPERUSER[1]}
    admin = AdminClient(SASL_SSL | login)
    (future,) = admin.describe_configs([ConfigResource("broker", "1")]).values()
    entries = future.result(60)
    expect_true(entries["delegation.token.secret.key"].is_sensitive, "the token key is not marked as sensitive")
    settings = [one for entry in entries.values() for one in (entry, *entry.synonyms.values())]
    expect_no_secret("\n".join(f"{one.name}={one.value}" for one in settings))


if __name__ == "__main__":
    run("output", [log, metrics, configs])
