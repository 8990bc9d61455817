"""Roles with users and groups as members, and the ACLs of roles and groups."""

from fixture import (
    FACTS,
    PASSWORD,
    await_values,
    expect_includes,
    expect_rejected,
    login,
    oauth_login,
    ottla,
)
from topics import create_topic

LISTINGS = ["role list", "acl list Role:billing", "acl list Group:/eng/pay", "acl list Group:/interns"]


def write() -> None:
    for user in ("clerk", "former"):
        ottla(f"user create {user}", stdin=PASSWORD)
    for topic in ("invoices", "salaries"):
        create_topic(topic)
    ottla("acl add Role:billing --producer --topic invoices")
    ottla("role add billing clerk former")


def write_before_crash() -> None:
    ottla("acl add Group:/eng/pay --producer --topic salaries")
    ottla("acl add Group:/interns --deny --operation write --topic invoices")
    ottla("role add billing Group:/finance")
    ottla("role remove billing former")
    FACTS["role-listings"] = {command: ottla(command) for command in LISTINGS}


def listings_are_unchanged() -> None:
    """roles and the ACLs of roles and groups are listed as the release listed them"""
    for command, output in FACTS["role-listings"].items():
        expect_includes(ottla(command), output, command)


def roles_give_rights() -> None:
    """a role gives its rights to its users and groups, and not to a removed member"""
    ottla("produce invoices", login("clerk"), "user\n")
    ottla("produce invoices", oauth_login("bob", ["/finance"]), "group\n")
    await_values("invoices", ["user", "group"])
    expect_rejected("produce invoices", login("former"), "authoriz")


def group_acls_apply() -> None:
    """a group's ACL applies to a token with that group, and its DENY overrides a role"""
    ottla("produce salaries", oauth_login("bob", ["/eng/pay"]), "group\n")
    await_values("salaries", ["group"])
    expect_rejected("produce salaries", oauth_login("bob", ["/eng"]), "authoriz")
    expect_rejected("produce invoices", oauth_login("clerk", ["/interns"]), "authoriz")


CHECKS = [listings_are_unchanged, roles_give_rights, group_acls_apply]
