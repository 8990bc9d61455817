"""AlterClientQuotas and DescribeClientQuotas. cases/users.py has the rights that they need."""

from codec import Message
from sasl import SECURED
from session import Session, case

EXACT, DEFAULT, SPECIFIED = 0, 1, 2
PRODUCE, FETCH, CONNECTIONS = "producer_byte_rate", "consumer_byte_rate", "connection_creation_rate"
# No case reaches this rate.
HIGH = 1e9


def entry(entity: list[tuple[str, str | None]], *ops: tuple[str, float | None]) -> Message:
    """Sets each key to its value, or removes it if the value is None."""
    return {
        "entity": [{"entity_type": kind, "entity_name": name} for kind, name in entity],
        "ops": [{"key": key, "value": value or 0.0, "remove": value is None} for key, value in ops],
    }


def clear(s: Session) -> None:
    s.settle()
    described = s.require("DescribeClientQuotas")["entries"]
    entries = [
        {"entity": one["entity"], "ops": [{"key": value["key"], "remove": True} for value in one["values"]]}
        for one in described
    ]
    s.require("AlterClientQuotas", entries=entries)


@case("AlterClientQuotas", profile=SECURED)
def changes(s: Session) -> None:
    user, client, ip = ("user", "u"), ("client-id", "c"), ("ip", "127.0.0.9")
    high = (PRODUCE, HIGH)
    requests = {
        "every key": [entry([user], high, (FETCH, 5), ("request_percentage", 0.5), ("controller_mutation_rate", 1.5))],
        "user and client": [entry([client, user], high)],
        "defaults": [entry([("user", None)], high), entry([("user", None), ("client-id", None)], high)],
        "addresses": [entry([ip], (CONNECTIONS, 10)), entry([("ip", None)], (CONNECTIONS, HIGH))],
        "special characters": [entry([("user", "CN=a b,O=*/%")], high), entry([("user", "<default>")], high)],
        "remove an unset key": [entry([user], (FETCH, None))],
        "no operation": [entry([user])],
        "no entry": [],
        "no entity": [entry([], high)],
        "empty name": [entry([("user", "")], high)],
        "unknown type": [entry([("group", "g")], high)],
        "repeated type": [entry([user, ("user", "v")], high)],
        "address and user": [entry([ip, user], high)],
        "invalid address": [entry([("ip", "[invalid")], (CONNECTIONS, 10))],
        "user key on an address": [entry([ip], high)],
        "address key on a user": [entry([user], (CONNECTIONS, 10))],
        "unknown key": [entry([user], ("unknown", 1))],
        "remove an unknown key": [entry([user], ("unknown", None))],
        "repeated key": [entry([user], high, (PRODUCE, 5))],
        "repeated entity": [entry([user], high), entry([user], (FETCH, HIGH))],
        "one invalid entry": [entry([user], high), entry([client], (PRODUCE, -1))],
        "one invalid key": [entry([user], high, (FETCH, -1))],
        **{f"rate {value}": [entry([user], (PRODUCE, value))] for value in (0, -1, 1.5, 1e19, float("inf"))},
        **{f"connections {value}": [entry([ip], (CONNECTIONS, value))] for value in (0, 1.5, 3e9)},
    }
    for step, entries in requests.items():
        s.check(step, entries=entries)
        s.check(f"after {step}", "DescribeClientQuotas")
        clear(s)
    s.check("validate", entries=requests["one invalid entry"], validate_only=True)
    s.check("after validate", "DescribeClientQuotas")
    s.require("AlterClientQuotas", entries=requests["every key"])
    s.check("remove and replace", entries=[entry([user], (PRODUCE, None), (FETCH, 6))])
    s.check("after remove and replace", "DescribeClientQuotas")
    clear(s)


@case("DescribeClientQuotas", profile=SECURED)
def filters(s: Session) -> None:
    users, clients = [("user", "u"), ("user", "v"), ("user", None)], [("client-id", "c"), ("client-id", None)]
    entities = [[one] for one in users + clients] + [[user, client] for user in users for client in clients]
    entries = [entry(entity, (PRODUCE, HIGH + index)) for index, entity in enumerate(entities)]
    entries += [entry([("ip", name)], (CONNECTIONS, HIGH)) for name in ("127.0.0.9", None)]
    s.require("AlterClientQuotas", entries=entries)
    components = {
        "everything": [],
        "user": [("user", EXACT, "u")],
        "unknown user": [("user", EXACT, "w")],
        "default user": [("user", DEFAULT, None)],
        "any user": [("user", SPECIFIED, None)],
        "client": [("client-id", EXACT, "c")],
        "user and default client": [("user", EXACT, "u"), ("client-id", DEFAULT, None)],
        "any user and any client": [("user", SPECIFIED, None), ("client-id", SPECIFIED, None)],
        "address": [("ip", EXACT, "127.0.0.9")],
        "any address": [("ip", SPECIFIED, None)],
        "address and user": [("ip", SPECIFIED, None), ("user", SPECIFIED, None)],
        "repeated type": [("user", EXACT, "u"), ("user", EXACT, "v")],
        "unknown type": [("group", SPECIFIED, None)],
        "empty type": [("", SPECIFIED, None)],
        "exact without a name": [("user", EXACT, None)],
        "default with a name": [("user", DEFAULT, "u")],
        "any with a name": [("user", SPECIFIED, "u")],
        "unknown match type": [("user", 3, None)],
    }
    for step, parts in components.items():
        request = [dict(zip(("entity_type", "match_type", "match"), part, strict=True)) for part in parts]
        s.check(step, components=request)
        s.check(f"{step}, strict", components=request, strict=True)
    clear(s)
