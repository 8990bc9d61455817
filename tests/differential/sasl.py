"""The client side of SASL, and the profile of the nodes that require it."""

import base64
import hashlib
import hmac
import struct
from collections.abc import Callable

from brokers import HOST, Profile
from codec import Message
from session import CLOSED, Connection, Session, succeeded

_MODULES = "org.apache.kafka.common.security"
PASSWORD = "correct horse"
# Anonymous clients of the plaintext listener are superusers, so they can set up each case.
SECURED = Profile(
    "secured",
    {
        "listeners": f"PLAINTEXT://{HOST}:{{port}},SASL_PLAINTEXT://{HOST}:{{sasl_port}}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:admin",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": (
            f'{_MODULES}.plain.PlainLoginModule required user_admin="{PASSWORD}" user_alice="{PASSWORD}";'
        ),
        "listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config": f"{_MODULES}.scram.ScramLoginModule required;",
        "listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config": f"{_MODULES}.scram.ScramLoginModule required;",
        "listener.name.sasl_plaintext.scram-sha-512.connections.max.reauth.ms": "3600000",
        "connection.failed.authentication.delay.ms": "0",
        "delegation.token.secret.key": "differential",
    },
)
SHA_256, SHA_512 = 1, 2
HASHES = {SHA_256: "sha256", SHA_512: "sha512"}
MECHANISMS = {SHA_256: "SCRAM-SHA-256", SHA_512: "SCRAM-SHA-512"}
NONCE = "clientnonce"


def plain(user: str, password: str = PASSWORD, authorization_id: str = "") -> bytes:
    return f"{authorization_id}\0{user}\0{password}".encode()


def upsertion(user: str, mechanism: int = SHA_256, iterations: int = 4096, password: str = PASSWORD) -> Message:
    salt = b"salt of " + user.encode()
    salted = hashlib.pbkdf2_hmac(HASHES.get(mechanism, "sha256"), password.encode(), salt, max(iterations, 1))
    return {"name": user, "mechanism": mechanism, "iterations": iterations, "salt": salt, "salted_password": salted}


def create_user(s: Session, suffix: str = "user") -> str:
    """Creates a user with a credential for each SCRAM mechanism."""
    for mechanism in HASHES:
        s.require("AlterUserScramCredentials", upsertions=[upsertion(s.name(suffix), mechanism)])
    s.settle()
    return s.name(suffix)


def scram(
    send: Callable[[bytes], Message],
    user: str,
    password: str = PASSWORD,
    mechanism: int = SHA_256,
    header: str = "n,,",
    extensions: str = "",
    nonce: str = "{}",
) -> Message:
    """Runs a SCRAM exchange (RFC 5802). Returns the last response, with the signature checked.

    A broker may reject an unknown user at either step, so the result does not include the step.
    """
    digest = HASHES[mechanism]
    first = f"n={user.replace('=', '=3D').replace(',', '=2C')},r={NONCE}{extensions}"
    response = send((header + first).encode())
    if not succeeded(response):
        return response
    challenge = response["auth_bytes"].decode()
    fields = dict(field.split("=", 1) for field in challenge.split(","))
    salted = hashlib.pbkdf2_hmac(digest, password.encode(), base64.b64decode(fields["s"]), int(fields["i"]))
    final = f"c={base64.b64encode(header.encode()).decode()},r={nonce.format(fields['r'])}"
    transcript = f"{first},{challenge},{final}".encode()
    key = hmac.digest(salted, b"Client Key", digest)
    signature = hmac.digest(hashlib.new(digest, key).digest(), transcript, digest)
    proof = bytes(left ^ right for left, right in zip(key, signature, strict=True))
    response = send(f"{final},p={base64.b64encode(proof).decode()}".encode())
    verifier = b"v=" + base64.b64encode(hmac.digest(hmac.digest(salted, b"Server Key", digest), transcript, digest))
    return response | {"auth_bytes": "<valid signature>"} if response.get("auth_bytes") == verifier else response


def framed(s: Session, connection: Connection) -> Callable[[bytes], Message]:
    """Sends SASL messages in SaslAuthenticate requests."""
    return lambda message: s.call("SaslAuthenticate", via=connection, auth_bytes=message)


def raw(connection: Connection) -> Callable[[bytes], Message]:
    """Sends SASL messages without a Kafka header, as a client does after SaslHandshake version 0."""

    def send(message: bytes) -> Message:
        connection.write(struct.pack(">i", len(message)) + message)
        frame = connection.read()
        return CLOSED if frame is None else {"auth_bytes": frame}

    return send


def handshake(s: Session, mechanism: str, connection: Connection | None = None) -> Connection:
    connection = connection or s.connect(sasl=True)
    s.require("SaslHandshake", version=1, via=connection, mechanism=mechanism)
    return connection


def login(s: Session, user: str) -> Connection:
    """An authenticated connection: with PLAIN for the users of the profile, otherwise with SCRAM."""
    if user in ("admin", "alice"):
        connection = handshake(s, "PLAIN")
        response = framed(s, connection)(plain(user))
    else:
        connection = handshake(s, MECHANISMS[SHA_256])
        response = scram(framed(s, connection), user)
    if not succeeded(response):
        raise RuntimeError(f"cannot log in as {user}: {response}")
    return connection


def check_open(s: Session, step: str, connection: Connection) -> None:
    """Compares whether the connection serves requests now, and with which rights."""
    if connection.socket is None:
        s.record(f"{step}, then", CLOSED)
    else:
        s.check(f"{step}, then", "DescribeCluster", via=connection, include_cluster_authorized_operations=True)
