"""Users, delegation tokens, ACLs, quotas, a tenant and the audit topic."""

from checks import expect_true
from confluent_kafka import Producer
from fixture import (
    FACTS,
    PASSWORD,
    Settings,
    await_values,
    expect_includes,
    expect_rejected,
    login,
    ottla,
    send,
)
from support import WORK, Json, wait_for
from topics import CLIENT, create_topic, parse, read_until

MECHANISMS = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"]
LISTINGS = ["user list", "quota list", "acl list alice", "acl list team"]


def write() -> None:
    for user in ("alice --iterations 5000", "slow", "deleted"):
        ottla(f"user create {user}", stdin=PASSWORD)
    for topic in ("shop.logins", "shop.tokens", "shop.slow", "shop.denied", "revoked"):
        create_topic(topic)
    ottla("acl add alice slow --producer --topic shop. --prefixed --host 127.0.0.0/8")
    ottla("acl add alice --deny --operation write --topic shop.denied")
    ottla("acl add alice --operation write --topic revoked")
    ottla("quota set --user slow --producer-byte-rate 1KiB")
    ottla(f"tenant create team --partition-limit 3 --password-file {WORK}/password")
    create_topic("team.old", 2)
    FACTS["token"] = ottla("token create --owner alice --renewer slow")[0]
    FACTS["expired-token"] = ottla("token create")[0]


def write_before_crash() -> None:
    ottla("user delete deleted")
    ottla("acl remove alice --operation write --topic revoked")
    ottla(f"token expire -- {FACTS['expired-token']['token_id']}")
    FACTS["listings"] = {command: ottla(command) for command in LISTINGS}


def token_login(token: Json) -> Settings:
    settings = login(token["token_id"])
    del settings["sasl.username"], settings["sasl.password"]
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    options = f'username="{token["token_id"]}" password="{token["hmac"]}" tokenauth="true"'
    return settings | {"sasl.jaas.config": f"{module} required {options};"}


def listings_are_unchanged() -> None:
    """users, quotas and ACLs are listed as the release listed them"""
    for command, output in FACTS["listings"].items():
        expect_includes(ottla(command), output, command)


def users_keep_their_rights() -> None:
    """a password logs in with every mechanism, its ACLs apply, and deletions stay in effect"""
    for mechanism in MECHANISMS:
        send(Producer(CLIENT | login("alice", mechanism) | {"enable.idempotence": True}), "shop.logins", mechanism)
    await_values("shop.logins", MECHANISMS)
    for topic in ("shop.denied", "revoked"):
        expect_rejected(f"produce {topic}", login("alice"), "authoriz")
    expect_rejected("topic list", login("deleted"), "login")


def tokens_log_in() -> None:
    """a delegation token acts as its owner and can be renewed, and an expired one is rejected"""
    ottla("produce shop.tokens", token_login(FACTS["token"]), "token\n")
    await_values("shop.tokens", ["token"])
    expect_rejected("produce shop.denied", token_login(FACTS["token"]), "authoriz")
    ottla(f"token renew -- {FACTS['token']['token_id']}", login("slow"))
    expect_rejected("topic list", token_login(FACTS["expired-token"]), "login")


def quota_throttles() -> None:
    """a quota throttles its user"""
    events = []
    producer = Producer(CLIENT | login("slow") | {"throttle_cb": events.append})

    def is_throttled() -> bool:
        send(producer, "shop.slow", "x" * 4000)
        return any(event.throttle_time > 0 for event in events)

    wait_for("a throttled response", is_throttled)


def tenant_keeps_its_limits() -> None:
    """a tenant keeps its prefix, and its old topics count towards its partition limit"""
    expect_rejected("topic create team.large --partitions 2", login("team"), "limit")
    expect_rejected("topic create foreign", login("team"), "authoriz")
    ottla("topic create team.new --partitions 1", login("team"))


def audit_topic_continues() -> None:
    """the audit topic keeps its events and receives new ones"""
    create_topic("audited")
    records = read_until("__ottla_audit", lambda found: any(b"topic:audited" in one.value() for one in found))
    resources = {parse(record.value()).get("resource") for record in records}
    expect_true("topic:team.old" in resources, f"an event of the release is missing from {resources}")


CHECKS = [
    listings_are_unchanged,
    users_keep_their_rights,
    tokens_log_in,
    quota_throttles,
    tenant_keeps_its_limits,
    audit_topic_continues,
]
