"""SaslHandshake and SaslAuthenticate: logins, requests out of order and re-authentication."""

from builders import metadata
from codec import Message
from sasl import (
    MECHANISMS,
    NONCE,
    SECURED,
    SHA_256,
    SHA_512,
    check_open,
    create_user,
    framed,
    handshake,
    login,
    plain,
    raw,
    scram,
)
from session import Session, case

SOFTWARE = {"client_software_name": "differential", "client_software_version": "1.0"}


def outcome(response: Message) -> Message:
    """Reduces an ApiVersions response to its error code. Other cases compare the versions."""
    return {"error_code": response["error_code"]} if "api_keys" in response else response


@case("SaslHandshake")
def plaintext_listener(s: Session) -> None:
    s.check("handshake", mechanism="PLAIN")
    s.check("authenticate", "SaslAuthenticate", auth_bytes=plain("alice"))
    check_open(s, "authenticate", s.connection)


@case("SaslHandshake", profile=SECURED)
def mechanisms(s: Session) -> None:
    for mechanism in ("PLAIN", *MECHANISMS.values(), "GSSAPI", "OAUTHBEARER", "plain", "unknown", ""):
        connection = s.connect(sasl=True)
        s.check(repr(mechanism), via=connection, mechanism=mechanism)
        if mechanism not in ("PLAIN", *MECHANISMS.values()):
            s.check(f"{mechanism!r}, then PLAIN", via=connection, mechanism="PLAIN")


@case("SaslHandshake", profile=SECURED, once=True)
def raw_tokens(s: Session) -> None:
    user = create_user(s)
    exchanges = {
        "plain": ("PLAIN", lambda send: send(plain("alice"))),
        "plain, wrong password": ("PLAIN", lambda send: send(plain("alice", "wrong"))),
        "scram": (MECHANISMS[SHA_256], lambda send: scram(send, user)),
        "scram, wrong password": (MECHANISMS[SHA_256], lambda send: scram(send, user, "wrong")),
    }
    for step, (mechanism, exchange) in exchanges.items():
        connection = s.connect(sasl=True)
        s.require("SaslHandshake", version=0, via=connection, mechanism=mechanism)
        s.record(step, exchange(raw(connection)))
        check_open(s, step, connection)


@case("SaslHandshake", profile=SECURED, once=True)
def out_of_order(s: Session) -> None:
    requests = {
        "ApiVersions": SOFTWARE,
        "Metadata": metadata(s.name("t"), allow_auto_topic_creation=True),
        "SaslHandshake": {"mechanism": "PLAIN"},
        "SaslAuthenticate": {"auth_bytes": plain("alice")},
    }
    states = {
        "first": lambda: s.connect(sasl=True),
        "after the handshake": lambda: handshake(s, "PLAIN"),
        "after the login": lambda: login(s, "alice"),
    }
    for state, connect in states.items():
        for api, request in requests.items():
            connection = connect()
            s.record(f"{api} {state}", outcome(s.call(api, via=connection, **request)), api)
            check_open(s, f"{api} {state}", connection)
    s.check("no topic was created", "Metadata", **metadata(s.name("t")))
    connection = s.connect(sasl=True)
    s.record("future ApiVersions", outcome(s.call("ApiVersions", version=99, via=connection, **SOFTWARE)))
    s.check("future ApiVersions, then", via=connection, mechanism="PLAIN")


@case("SaslAuthenticate", profile=SECURED)
def plain_messages(s: Session) -> None:
    messages = {
        "user": plain("alice"),
        "superuser": plain("admin"),
        "own authorization id": plain("alice", authorization_id="alice"),
        "other authorization id": plain("alice", authorization_id="admin"),
        "wrong password": plain("alice", "wrong"),
        "unknown user": plain("nobody"),
        "no password": plain("alice", ""),
        "no user": plain(""),
        "two fields": b"alice\0password",
        "four fields": plain("alice") + b"\0more",
        "not UTF-8": b"\0\xff\0\xff",
        "empty": b"",
    }
    for step, message in messages.items():
        connection = handshake(s, "PLAIN")
        s.check(step, via=connection, auth_bytes=message)
        check_open(s, step, connection)


@case("SaslAuthenticate", profile=SECURED)
def scram_exchanges(s: Session) -> None:
    user = create_user(s)
    changes = {
        "valid": {},
        "escaped name": {"user": create_user(s, "a=b,c")},
        "own authorization id": {"header": f"n,a={user},"},
        "other authorization id": {"header": "n,a=admin,"},
        "unknown extension": {"extensions": ",colour=blue"},
        "wrong password": {"password": "wrong"},
        "unknown user": {"user": "nobody"},
        "user as a token": {"extensions": ",tokenauth=true"},
        "changed nonce": {"nonce": "{}x"},
        "repeated nonce": {"nonce": NONCE + "{}"},
        "channel binding": {"header": "p=tls-unique,,"},
    }
    for mechanism, name in MECHANISMS.items():
        for change, fields in changes.items():
            connection, step = handshake(s, name), f"{name}, {change}"
            s.record(step, scram(framed(s, connection), **{"user": user, "mechanism": mechanism, **fields}))
            check_open(s, step, connection)
    for message in (b"", b"n,,", b"n,,n=user", b"n,,r=nonce,n=user", b"n,,n=a=b,r=nonce", b"\xff"):
        s.check(f"first message {message!r}", via=handshake(s, MECHANISMS[SHA_256]), auth_bytes=message)


@case("SaslAuthenticate", profile=SECURED, once=True)
def reauthentication(s: Session) -> None:
    user, other = create_user(s), create_user(s, "other")
    # Only SCRAM-SHA-512 sessions expire in this profile.
    attempts = {
        "same user": (SHA_512, {}),
        "other user": (SHA_512, {"user": other}),
        "wrong password": (SHA_512, {"password": "wrong"}),
        "other mechanism": (SHA_512, {"mechanism": SHA_256}),
        "session without expiry": (SHA_256, {}),
    }
    for step, (mechanism, changes) in attempts.items():
        connection = handshake(s, MECHANISMS[mechanism])
        s.record(f"{step}, login", scram(framed(s, connection), user, mechanism=mechanism))
        again = {"user": user, "mechanism": mechanism, **changes}
        response = s.check(
            f"{step}, handshake", "SaslHandshake", via=connection, mechanism=MECHANISMS[again["mechanism"]]
        )
        if connection.socket is not None and not response["error_code"]:
            s.record(step, scram(framed(s, connection), **again))
        check_open(s, step, connection)
