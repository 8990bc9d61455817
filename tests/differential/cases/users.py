"""SCRAM credentials and delegation tokens, and the rights that their APIs need."""

import base64
from typing import Any

from cases.acls import ON_CLUSTER, OPERATIONS, acl, matching
from codec import Message
from sasl import (
    MECHANISMS,
    SECURED,
    SHA_256,
    SHA_512,
    check_open,
    create_user,
    framed,
    handshake,
    login,
    scram,
    upsertion,
)
from session import Connection, Session, case

HOUR_MS = 3_600_000
ON_TOKEN, ON_USER = 6, 7
CREATE_TOKENS, DESCRIBE_TOKENS = 13, 14


def describe_users(*users: str) -> Message:
    return {"users": [{"name": user} for user in users]}


def principals(*names: str, kind: str = "User") -> list[Message]:
    return [{"principal_type": kind, "principal_name": name} for name in names]


def grant(s: Session, user: str, kind: int, name: str, code: int) -> None:
    """Replaces the user's ACLs with one."""
    s.require("DeleteAcls", filters=[matching(principal_filter=f"User:{user}")])
    s.require("CreateAcls", creations=[acl(kind, name, principal=f"User:{user}", host="*", operation=code)])


def create_token(s: Session, connection: Connection, name: str = "token", **fields: Any) -> Message:
    request = {"owner_principal_type": None, "owner_principal_name": None, "max_lifetime_ms": -1, **fields}
    token = s.require("CreateDelegationToken", via=connection, **request)
    s.name_id("token_id", token["token_id"], name)
    s.name_id("hmac", token["hmac"], name)
    s.settle()
    return token


def token_login(s: Session, step: str, token: Message, **changes: Any) -> Connection:
    connection = handshake(s, MECHANISMS[SHA_256])
    fields = {"password": base64.b64encode(token["hmac"]).decode(), "extensions": ",tokenauth=true", **changes}
    s.record(step, scram(framed(s, connection), token["token_id"], **fields), "SaslAuthenticate")
    return connection


@case("AlterUserScramCredentials", profile=SECURED)
def changes(s: Session) -> None:
    def deletion(user: str, mechanism: int = SHA_256) -> Message:
        return {"name": user, "mechanism": mechanism}

    user, other = s.name("user"), s.name("other")
    requests = {
        "create": ([], [upsertion(user), upsertion(other, SHA_512, 8192)]),
        "replace": ([], [upsertion(user, iterations=16384)]),
        "too few iterations": ([], [upsertion(user, iterations=4095)]),
        "too many iterations": ([], [upsertion(user, iterations=16385)]),
        "unknown mechanism": ([deletion(other, 3)], [upsertion(user, 0)]),
        "empty name": ([], [upsertion("")]),
        "delete an empty name": ([deletion("")], []),
        "repeated": ([], [upsertion(user), upsertion(user)]),
        "delete and create": ([deletion(user)], [upsertion(user)]),
        "one invalid": ([], [upsertion(user, iterations=5000), upsertion(other, iterations=1)]),
        "delete a missing mechanism": ([deletion(other)], []),
        "delete a missing user": ([deletion(s.name("missing"))], []),
        "delete": ([deletion(user), deletion(other, SHA_512)], []),
        "both mechanisms": ([], [upsertion(user), upsertion(user, SHA_512)]),
        "nothing": ([], []),
    }
    for step, (deletions, upsertions) in requests.items():
        s.check(step, deletions=deletions, upsertions=upsertions)
        s.check(f"after {step}", "DescribeUserScramCredentials", **describe_users(user, other))


@case("AlterUserScramCredentials", profile=SECURED)
def logins(s: Session) -> None:
    user = create_user(s)
    connection = login(s, user)

    def attempt(step: str, password: str) -> None:
        s.record(step, scram(framed(s, handshake(s, MECHANISMS[SHA_256])), user, password), "SaslAuthenticate")

    s.check("change", upsertions=[upsertion(user, password="new")])
    attempt("old password", "correct horse")
    attempt("new password", "new")
    s.check("delete", deletions=[{"name": user, "mechanism": SHA_256}])
    attempt("deleted", "new")
    check_open(s, "open connection", connection)


@case("DescribeUserScramCredentials", profile=SECURED)
def descriptions(s: Session) -> None:
    user, other = create_user(s), create_user(s, "other")
    s.check("all", users=None)
    s.check("empty list", users=[])
    s.check("some", **describe_users(user, s.name("missing")))
    s.check("repeated", **describe_users(user, user, other))
    s.check("empty name", **describe_users(""))


@case("DescribeUserScramCredentials", profile=SECURED)
def decisions(s: Session) -> None:
    """The APIs for users and quotas, with each right on the cluster."""
    user = create_user(s)
    connection = login(s, user)
    quota = {
        "entity": [{"entity_type": "user", "entity_name": user}],
        "ops": [{"key": "producer_byte_rate", "value": 1e9}],
    }
    component = {"entity_type": "user", "match": user}
    requests = {
        "DescribeUserScramCredentials": describe_users(user),
        "AlterUserScramCredentials": {
            "upsertions": [upsertion(user)],
            "deletions": [{"name": "nobody", "mechanism": 1}],
        },
        "DescribeClientQuotas": {"components": [component]},
        "AlterClientQuotas": {"entries": [quota], "validate_only": True},
    }
    for operation, code in {"none": None, **OPERATIONS}.items():
        if code:
            grant(s, user, ON_CLUSTER, "kafka-cluster", code)
        for api, request in requests.items():
            s.check(f"{operation}, {api}", api, via=connection, **request)


def token_requests(token_hmac: bytes) -> dict[str, Message]:
    return {
        "CreateDelegationToken": {"owner_principal_type": None, "owner_principal_name": None, "max_lifetime_ms": -1},
        "RenewDelegationToken": {"hmac": token_hmac, "renew_period_ms": HOUR_MS},
        "ExpireDelegationToken": {"hmac": token_hmac, "expiry_time_period_ms": HOUR_MS},
        "DescribeDelegationToken": {"owners": None},
    }


@case("DescribeDelegationToken", once=True)
def plaintext_listener(s: Session) -> None:
    for api, request in token_requests(b"unknown").items():
        s.check(api, api, **request)


@case("CreateDelegationToken", profile=SECURED)
def creations(s: Session) -> None:
    user, other = create_user(s), s.name("other")
    connection = login(s, user)
    requests = {
        "defaults": {},
        "renewers": {"renewers": principals(other, "alice")},
        "renewer of another type": {"renewers": principals("staff", kind="Group")},
        "short lifetime": {"max_lifetime_ms": 2 * HOUR_MS},
        "long lifetime": {"max_lifetime_ms": 1000 * HOUR_MS},
        "no lifetime": {"max_lifetime_ms": 0},
        "own name": {"owner_principal_type": "User", "owner_principal_name": user},
        "empty name": {"owner_principal_type": "", "owner_principal_name": ""},
        "other owner": {"owner_principal_type": "User", "owner_principal_name": other},
    }
    defaults = token_requests(b"")["CreateDelegationToken"]
    for step, fields in requests.items():
        s.check(step, via=connection, **defaults | fields)
    for code in (DESCRIBE_TOKENS, CREATE_TOKENS, OPERATIONS["ALL"]):
        grant(s, user, ON_USER, f"User:{other}", code)
        s.check(f"other owner, with right {code}", via=connection, **defaults | requests["other owner"])
    s.check("anonymous", **defaults)


@case("CreateDelegationToken", profile=SECURED, once=True)
def token_logins(s: Session) -> None:
    user = create_user(s)
    grant(s, user, ON_CLUSTER, "kafka-cluster", OPERATIONS["DESCRIBE"])
    owner = login(s, user)
    token = create_token(s, owner)
    connection = token_login(s, "login", token)
    check_open(s, "login", connection)
    for api, request in token_requests(token["hmac"]).items():
        s.check(f"{api} with a token", api, via=connection, **request)
    token_login(s, "wrong HMAC", token, password="wrong")
    token_login(s, "without the extension", token, extensions="")
    s.check("expire", "ExpireDelegationToken", via=owner, hmac=token["hmac"], expiry_time_period_ms=-1)
    token_login(s, "expired", token)


def change_expiry(s: Session, field: str) -> None:
    """Sends the case's request, whose period is in `field`, as each kind of principal."""
    user, renewer, stranger = (create_user(s, suffix) for suffix in ("user", "renewer", "stranger"))
    owner = login(s, user)
    token = create_token(s, owner, renewers=principals(renewer), max_lifetime_ms=48 * HOUR_MS)
    attempts = {
        "owner": (owner, 2 * HOUR_MS),
        "renewer": (login(s, renewer), 3 * HOUR_MS),
        "stranger": (login(s, stranger), 4 * HOUR_MS),
        "superuser": (login(s, "admin"), 5 * HOUR_MS),
        "beyond the renewal interval": (owner, 30 * HOUR_MS),
        "beyond the lifetime": (owner, 100 * HOUR_MS),
        "negative": (owner, -1),
        "again": (owner, HOUR_MS),
    }
    for step, (connection, period) in attempts.items():
        s.check(step, via=connection, hmac=token["hmac"], **{field: period})
        s.check(f"after {step}", "DescribeDelegationToken", via=owner, owners=principals(user))
    s.check("unknown", via=owner, hmac=b"unknown", **{field: HOUR_MS})
    lapsed = create_token(s, owner, "lapsed", max_lifetime_ms=1)
    s.check("lapsed", via=owner, hmac=lapsed["hmac"], **{field: HOUR_MS})
    token_login(s, "lapsed, login", lapsed)


@case("RenewDelegationToken", profile=SECURED)
def renewals(s: Session) -> None:
    change_expiry(s, "renew_period_ms")


@case("ExpireDelegationToken", profile=SECURED)
def expirations(s: Session) -> None:
    change_expiry(s, "expiry_time_period_ms")


@case("DescribeDelegationToken", profile=SECURED)
def visibility(s: Session) -> None:
    users = {suffix: create_user(s, suffix) for suffix in ("owner", "renewer", "stranger")} | {"superuser": "admin"}
    connections = {role: login(s, user) for role, user in users.items()}
    token = create_token(s, connections["owner"], "own", renewers=principals(users["renewer"]))
    create_token(s, connections["superuser"], "given", owner_principal_type="User", owner_principal_name=users["owner"])
    filters = {"all": None, "nobody": [], **{role: principals(user) for role, user in users.items()}}
    for role, connection in connections.items():
        for name, owners in filters.items():
            s.check(f"{role} describes {name}", via=connection, owners=owners)
    s.check("another type", via=connections["owner"], owners=principals(users["owner"], kind="Group"))
    rights = {
        "the token": (ON_TOKEN, token["token_id"], OPERATIONS["DESCRIBE"]),
        "the owner's tokens": (ON_USER, f"User:{users['owner']}", DESCRIBE_TOKENS),
        "creation": (ON_USER, f"User:{users['owner']}", CREATE_TOKENS),
    }
    for name, right in rights.items():
        grant(s, users["stranger"], *right)
        s.check(f"with a right on {name}", via=connections["stranger"], owners=None)
