"""The groups of OAuth tokens, and roles, in every service. Each token is Dana's, with other groups."""

import base64
import json
import os
import ssl
import subprocess
import sys
import time

import httpx
from checks import BOOTSTRAP, expect, expect_true, unique
from server import Login, Server, service_settings
from support import WORK, Json, run_suite, wait_for
from workers import FILE_SOURCE, FILES, Worker, group_settings

NODE = WORK / "ottla"
ADMIN = ("admin", (NODE / "admin.password").read_text().strip())
CLIENT = dict(line.split("=", 1) for line in (NODE / "client.properties").read_text().splitlines() if "=" in line)
SECURITY = {key: value for key, value in CLIENT.items() if key.startswith(("sasl.", "ssl.", "security."))}
TRUST = ssl.create_default_context(cafile=NODE / "tls/ca.crt")
REGISTRY = httpx.Client(base_url=os.environ["REGISTRY_URLS"], verify=TRUST, timeout=120, trust_env=False)
SETTINGS = {
    "ksql.schema.registry.url": os.environ["REGISTRY_URLS"],
    "ksql.schema.registry.basic.auth.user.info": ":".join(ADMIN),
    "ksql.schema.registry.ssl.truststore.location": str(NODE / "tls/ca.crt"),
    "ottla.sql.secret.key": unique("key") * 3,
    "ottla.sql.authorization.interval.ms": "500",
}
SERVER = Server(service_settings(SECURITY | SETTINGS), ADMIN)


def ottla(*commands: str) -> None:
    connection = ["--bootstrap-server", BOOTSTRAP, "--command-config", str(NODE / "client.properties")]
    for command in commands:
        arguments = [os.environ["OTTLA_BIN"], *command.split(), *connection]
        done = subprocess.run(arguments, capture_output=True, text=True, check=False)
        expect(done.returncode, 0, f"the exit status of ottla {command} ({done.stderr})")


def token(*groups: str, **changes: object) -> Login:
    def encode(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    now = int(time.time())
    claims = {"iss": "issuer", "aud": "kafka", "sub": "dana", "iat": now, "exp": now + 3600, "groups": groups}
    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims | changes))
    sign = ["openssl", "dgst", "-sha256", "-sign", str(WORK / "issuer.pem")]
    signature = subprocess.run(sign, input=signed, capture_output=True, check=True).stdout
    return "", f"{signed.decode()}.{encode(signature).decode()}"


ottla(
    "acl add Role:team --operation all --topic pay. --subject pay. --group pay. --prefixed",
    "role add team Group:team",
    "acl add Group:guests --deny --operation all --topic pay.in --subject pay.avro-value",
    "acl add Role:blind --deny --operation read --subject pay.avro-value",
    "role add blind Group:blind",
)
TEAM, NOBODY, GUEST = token("team"), token(), token("team", "guests")
DERIVE = "CREATE STREAM copy WITH (KAFKA_TOPIC='pay.copy') AS SELECT * FROM pay;"


def statements() -> None:
    """a statement has the rights of its own token's groups"""
    SERVER.execute(
        "CREATE STREAM pay (n INT) WITH (KAFKA_TOPIC='pay.in', VALUE_FORMAT='JSON', PARTITIONS=1);"
        "CREATE STREAM typed (n INT) WITH (KAFKA_TOPIC='pay.avro', VALUE_FORMAT='AVRO', PARTITIONS=1);"
        "INSERT INTO pay VALUES (1); INSERT INTO typed VALUES (2);",
        login=TEAM,
    )
    for sql in ("SELECT n FROM pay EMIT CHANGES LIMIT 1;", "SELECT n FROM pay;", 'SELECT SUM(n) FROM "pay.in";'):
        expect(SERVER.rows(sql, TEAM), [[1]], sql)
        for login in (NOBODY, GUEST, token("other")):
            SERVER.error(sql, login=login)
    expect(SERVER.rows("SELECT n FROM typed;", TEAM), [[2]], "the rows with a schema")
    message = SERVER.error("SELECT n FROM typed;", login=token("team", "blind"))["message"]
    expect_true("subject" in message, f"a role's DENY on the subject gave {message}")
    overage = SERVER.post("/ksql", "SHOW STREAMS;", login=token(_claim_names={"groups": "src1"}))
    expect(overage.status_code, 401, "the status of a token with an overage")


def push_queries() -> None:
    """a push query ends when its token expires"""
    error = SERVER.error("SELECT n FROM pay EMIT CHANGES;", login=token("team", exp=int(time.time()) + 5))
    expect_true("expired" in error["message"], f"the error is {error}")
    expect(SERVER.rows("SELECT n FROM pay;", TEAM), [[1]], "the rows with a valid token")


def persistent_queries() -> None:
    """a persistent query needs a role of its user, escapes no DENY, and stops when its user loses a right"""
    message = SERVER.error(DERIVE, "/ksql", TEAM)["message"]
    expect_true("a role that lists the user" in message, f"with only a group, the error is {message}")
    ottla("role add team dana")
    message = SERVER.error(DERIVE, "/ksql", GUEST)["message"]
    expect_true("DENY" in message and "Group:guests" in message, f"with a DENY, the error is {message}")
    SERVER.execute(DERIVE, login=TEAM)
    wait_for("the copy", lambda: SERVER.rows("SELECT n FROM copy;") == [[1]])
    late = token("team", "moved")
    SERVER.execute(DERIVE.replace("copy", "moved"), login=late)
    wait_for("the second copy", lambda: SERVER.rows("SELECT n FROM moved;") == [[1]])
    ottla("acl add Group:moved --deny --operation read --topic pay.in")
    wait_for("only that query fails", lambda: sorted(it["state"] for it in SERVER.queries()) == ["ERROR", "RUNNING"])
    ottla("role remove team dana")
    wait_for("both queries fail", lambda: {it["state"] for it in SERVER.queries()} == {"ERROR"})


def registry() -> None:
    """the registry and records over HTTP apply each request's groups"""

    def status(login: Login, method: str, path: str, body: Json = None) -> int:
        kind = {"Content-Type": "application/vnd.kafka.json.v2+json" if "topics" in path else "application/json"}
        return REGISTRY.request(method, path, json=body, headers=SERVER.headers(login) | kind).status_code

    for method, path, body in [
        ("GET", "/subjects/pay.avro-value/versions/1", None),
        ("POST", "/topics/pay.in", {"records": [{"value": {"n": 3}}]}),
    ]:
        found = [status(login, method, path, body) for login in (TEAM, NOBODY, GUEST, TEAM)]
        expect(found, [200, 403, 403, 200], f"{method} {path}")
    expect(status(TEAM, "POST", "/consumers/pay.g", {"name": "one"}), 200, "creating a consumer")
    found = [status(login, "DELETE", "/consumers/pay.g/instances/one") for login in (GUEST, TEAM)]
    expect(found, [404, 204], "deleting it with other groups, and with its own")


def connectors() -> None:
    """the same holds for a connector, on the leader and on another worker"""
    settings = group_settings(SECURITY | {"ottla.connect.secret.key": unique("key") * 3})
    settings["ottla.connect.authorization.interval.ms"] = "500"
    ottla(
        "acl add Role:operators --operation alter --cluster",
        f"acl add Role:operators --operation write --topic pay.lines --topic {settings['offset.storage.topic']}",
        f"acl add Role:operators --operation write --transactional-id {settings['group.id']}- --prefixed",
        "role add operators Group:team",
        "topic create pay.lines",
    )
    (FILES / "lines").write_text("one\n")
    config = {"connector.class": FILE_SOURCE, "file": str(FILES / "lines"), "topic": "pay.lines"}
    with Worker(settings, ADMIN) as first, Worker(settings, ADMIN) as second:

        def expect_everywhere(login: Login, status: int, part: str) -> None:
            for index, worker in enumerate((first, second)):
                body = {"name": f"lines{index}", "config": config}
                response = worker.call("POST", "/connectors", body, SERVER.headers(login))
                expect((response.status, part in str(response.body)), (status, True), f"the response {response.body}")

        wait_for("the second worker", lambda: second.call("GET", "/health").status == 200)
        expect_everywhere(TEAM, 400, "the groups of a token only deny")
        expect_everywhere(NOBODY, 403, "needs ALTER")
        ottla("role add operators dana")
        expect_everywhere(GUEST, 400, "Group:guests")
        expect_everywhere(TEAM, 201, "lines")
        first.await_state("lines0")
        headers = SERVER.headers(token("team", "gone"))
        expect(second.call("PUT", "/connectors/moved/config", config, headers).status, 201, "the status")
        first.await_state("moved")
        ottla("acl add Group:gone --deny --operation alter --cluster")
        first.await_state("moved", "FAILED")
        ottla("role remove operators dana")
        first.await_state("lines0", "FAILED")
        for log in (first.log, second.log, SERVER.log):
            expect_true(TEAM and TEAM[1] not in log.read_text(), f"{log.name} has a token")


def fresh_decisions() -> None:
    """a DENY that is newer than the cached login stops the creation and the start of a job"""
    late, deny = token("team", "late"), "Group:late --deny --operation read --topic pay.in"
    key, hour = unique("key") * 3, "3600000"
    settings = group_settings(SECURITY | {"ottla.connect.secret.key": key})
    settings["ottla.connect.authorization.interval.ms"] = hour
    ottla(
        "role add team dana",
        "acl add dana --operation alter --cluster",
        f"acl add dana --operation write --topic {settings['offset.storage.topic']}",
        f"acl add dana --operation write --transactional-id {settings['group.id']}- --prefixed",
    )
    slow = service_settings(SECURITY | SETTINGS | {"ottla.sql.authorization.interval.ms": hour})
    derive = "CREATE STREAM {0} WITH (KAFKA_TOPIC='pay.{0}') AS SELECT * FROM pay;".format
    with Server(slow, ADMIN) as server:
        source = "CREATE STREAM pay (n INT) WITH (KAFKA_TOPIC='pay.in', VALUE_FORMAT='JSON', PARTITIONS=1);"
        server.execute(f"{source} {derive('early')} PAUSE ALL;", login=late)
        ottla(f"acl add {deny}")
        for sql in (derive("late"), "RESUME ALL;"):
            message = server.error(sql, "/ksql", late)["message"]
            expect_true("Group:late" in message, f"{sql} gave {message}")
        ottla(f"acl remove {deny}")
        server.execute("RESUME ALL;", login=late)

    (FILES / "late").write_text("one\n")
    config = {"connector.class": FILE_SOURCE, "file": str(FILES / "late"), "topic": "pay.lines"}
    with Worker(settings, ADMIN) as first, Worker(settings, ADMIN) as second:
        wait_for("the second worker", lambda: second.call("GET", "/health").status == 200)
        headers = SERVER.headers(late)
        expect(second.call("PUT", "/connectors/early/config", config, headers).status, 201, "before the DENY")
        expect(first.call("GET", "/connectors", None, headers).status, 200, "a read")
        ottla(f"acl add {deny}")
        for worker in (first, second):
            for method, path, body, status in [
                ("PUT", "late/config", config, 400),
                ("PATCH", "early/config", {"tasks.max": "1"}, 400),
                ("PUT", "early/resume", None, 403),
                ("POST", "early/restart", None, 403),
                ("POST", "early/tasks/0/restart", None, 403),
                ("PATCH", "early/offsets", {}, 403),
                ("DELETE", "early/offsets", None, 403),
            ]:
                response = worker.call(method, f"/connectors/{path}", body, headers)
                found = (response.status, "Group:late" in str(response.body))
                expect(found, (status, True), f"{method} {path} ({response.body})")
        expect(second.call("PUT", "/connectors/early/pause", None, headers).status, 202, "pausing")
        ottla(f"acl remove {deny}")
        expect(second.call("PUT", "/connectors/early/resume", None, headers).status, 202, "without the DENY")


if __name__ == "__main__":
    with SERVER:
        checks = [statements, push_queries, persistent_queries, registry, connectors, fresh_decisions]
        sys.exit(run_suite(checks, label="sql"))
