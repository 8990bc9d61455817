"""The secured node's addresses and credentials, for the Python drivers."""

import base64
import json
import os
import urllib.request
from pathlib import Path

from checks import expect_true

DIRECTORY = Path(os.environ["SECURE_DIR"])
SSL_BOOTSTRAP = os.environ["SSL_BOOTSTRAP"]
SASL_BOOTSTRAP = os.environ["SASL_BOOTSTRAP"]
WRONG_PASSWORD = os.environ["WRONG_PASSWORD"]
TOKEN_URL = os.environ["ISSUER"] + "/token"
USERS = {
    "PLAIN": ("plain-user", os.environ["PLAIN_PASSWORD"]),
    "SCRAM-SHA-256": ("scram-user", os.environ["SCRAM_PASSWORD"]),
    "SCRAM-SHA-512": ("scram-user", os.environ["SCRAM_PASSWORD"]),
}
# The users have rights only on topics and groups with this prefix.
PREFIX = "app"
VALUES = [b"record %d" % index for index in range(200)]


def path(name):
    return str(DIRECTORY / name)


def http(url, user, password, body=None):
    credentials = base64.b64encode(f"{user}:{password}".encode()).decode()
    request = urllib.request.Request(url, body, {"Authorization": f"Basic {credentials}"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
        return response.read().decode()


def token(client="oauth-client"):
    response = http(TOKEN_URL, client, os.environ["OAUTH_SECRET"], b"grant_type=client_credentials&scope=kafka")
    return json.loads(response)["access_token"]


def unsigned_token():
    """A token with valid claims and the algorithm `none`."""
    header = base64.urlsafe_b64encode(b'{"alg":"none"}').decode().rstrip("=")
    return f"{header}.{token().split('.')[1]}."


def expect_text(error, text):
    expect_true(text.lower() in str(error).lower(), f"expected an error with {text!r}, found {error!r}")


def named(name, function, *arguments):
    """A check for `checks.run` that calls a function."""

    def check():
        function(*arguments)

    check.__name__ = check.__doc__ = name
    return check
