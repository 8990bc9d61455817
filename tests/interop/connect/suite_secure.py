"""ottla-connect against a node with TLS, SCRAM and ACLs."""

import json
import sys
from collections.abc import Callable

from checks import expect, expect_true, unique
from confluent_kafka import Producer
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from database import JDBC_SOURCE, SERVER, Database
from support import WORK, Json, jaas_variables, jks_trust_store, run_suite, wait_for
from topics import CLIENT, create_topic, read, scan
from workers import FILE_SOURCE, FILES, Config, Worker, basic, group_settings

NODE = WORK / "ottla"
PASSWORD = (NODE / "admin.password").read_text().strip()
CLIENT.update(
    {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(NODE / "tls/ca.crt"),
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": "admin",
        "sasl.password": PASSWORD,
    }
)
ADMIN = AdminClient(CLIENT)
LOGIN = [line.split("=", 1) for line in (NODE / "client.properties").read_text().splitlines()]
SETTINGS = group_settings({line[0]: line[1] for line in LOGIN if line[0].startswith(("sasl.", "ssl.", "security."))})
SETTINGS["ottla.connect.secret.key"] = unique("key") * 3
WORKERS = [Worker(SETTINGS, ("admin", PASSWORD)) for _ in range(2)]
WORKER = WORKERS[0]


class User:
    """A new SCRAM user. Its source connectors may write to the topics that start with its name."""

    def __init__(self, *cluster_operations: AclOperation) -> None:
        self.name, self.password = unique("user"), unique("password")
        self.headers = {"Authorization": basic(self.name, self.password)}
        info = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096)
        upsertion = UserScramCredentialUpsertion(self.name, info, self.password.encode())
        ADMIN.alter_user_scram_credentials([upsertion])[self.name].result(60)
        acls = [self.acl(AclBinding, ResourceType.BROKER, "kafka-cluster", one) for one in cluster_operations]
        for resource, prefix in [
            (ResourceType.TOPIC, self.name),
            (ResourceType.TOPIC, SETTINGS["offset.storage.topic"]),
            (ResourceType.TRANSACTIONAL_ID, f"{SETTINGS['group.id']}-"),
        ]:
            acls.append(self.acl(AclBinding, resource, prefix, AclOperation.WRITE))
        for created in ADMIN.create_acls(acls).values():
            created.result(60)

    def acl(self, kind: type, resource: ResourceType, name: str, operation: AclOperation) -> AclBinding:
        pattern = ResourcePatternType.LITERAL if resource == ResourceType.BROKER else ResourcePatternType.PREFIXED
        return kind(resource, name, pattern, f"User:{self.name}", "*", operation, AclPermissionType.ALLOW)

    def revoke_alter(self) -> None:
        acl = self.acl(AclBindingFilter, ResourceType.BROKER, "kafka-cluster", AclOperation.ALTER)
        expect(len(ADMIN.delete_acls([acl])[acl].result(60)), 1, "deleted ACLs")

    def create(self, name: str, config: Config, worker: Worker = WORKER) -> int:
        return worker.call("POST", "/connectors", {"name": name, "config": config}, self.headers).status


def file_source(topic: str) -> Config:
    (FILES / topic).write_text("one\n")
    return {"connector.class": FILE_SOURCE, "file": str(FILES / topic), "topic": topic}


def requests_need_a_login() -> None:
    """requests without a valid login get 401"""
    for headers in ({"Authorization": ""}, {"Authorization": basic("admin", "wrong")}):
        for method, path in [("GET", "/connectors"), ("POST", "/connectors"), ("GET", "/connector-plugins")]:
            response = WORKER.call(method, path, {} if method == "POST" else None, headers)
            expect((response.status, "www-authenticate" in response.headers), (401, True), f"{method} {path}")


def only_administrators_change_connectors() -> None:
    """reads need Describe on the cluster, and every change needs Alter, on the leader and on another worker"""
    nobody, reader = User(), User(AclOperation.DESCRIBE)
    config = file_source(create_topic(unique("lines")))
    with WORKER.connector("lines", config) as name:
        path = f"/connectors/{name}"
        for worker in WORKERS:
            wait_for("the connector", lambda w=worker: w.ok("GET", f"{path}/status"))
            for suffix in ("", "/config", "/status", "/offsets", "/problems"):
                statuses = [worker.call("GET", path + suffix, None, user.headers).status for user in (nobody, reader)]
                expect(statuses, [403, 200], f"GET {suffix}")
            expect([user.create("denied", config, worker) for user in (nobody, reader)], [403, 403], "creating")
            for method, target, body in [
                ("PUT", f"{path}/config", config),
                ("PATCH", f"{path}/config", {"tasks.max": "2"}),
                *(("PUT", f"{path}/{action}", None) for action in ("pause", "resume", "stop", "topics/reset")),
                *(("POST", f"{path}/{action}", None) for action in ("restart", "tasks/0/restart")),
                *(("DELETE", f"{path}/{part}", None) for part in ("offsets", "problems", "problems/0")),
                ("DELETE", path, None),
                # Validation connects to the hosts in the config.
                ("PUT", f"/connector-plugins/{FILE_SOURCE}/config/validate", config),
            ]:
                expect(worker.call(method, target, body, reader.headers).status, 403, f"{method} {target}")
        WORKER.await_state(name)


def connectors_run_as_their_creator() -> None:
    """a connector has its creator's rights, and stops when the creator loses Alter on the cluster"""
    user = User(AclOperation.ALTER)
    own, foreign = create_topic(f"{user.name}-lines"), create_topic(unique("foreign"))
    expect(
        [user.create(topic, file_source(topic), w) for topic, w in zip((own, foreign), WORKERS, strict=True)],
        [201] * 2,
        "creating",
    )
    read(own, 1)
    trace = WORKER.await_state(foreign, "FAILED")["tasks"][0]["trace"]
    expect_true(foreign in trace and "authoriz" in trace.lower(), f"the trace does not explain the denial: {trace}")
    expect(list(scan(foreign, "read_uncommitted")), [], "records in the other topic")
    user.revoke_alter()
    wait_for(
        "the connector fails", lambda: user.name in str([task.get("trace") for task in WORKER.status(own)["tasks"]])
    )
    with (FILES / own).open("a") as file:
        file.write("two\n")
    WORKER.ok("POST", f"/connectors/{own}/restart?includeTasks=true")
    WORKER.await_state(own, "FAILED")
    expect(len(list(scan(own))), 1, "records after the revocation")
    # An administrator who submits the config becomes the owner.
    WORKER.create(own, {"connector.class": FILE_SOURCE, "file": str(FILES / own), "topic": own, "batch.size": "1"})
    expect(len(read(own, 2)), 2, "records after the takeover")


def stored_secrets_are_encrypted() -> None:
    """no password is in the worker's topics or logs, and a restarted worker still decrypts the config"""
    database = Database()
    database.sql("CREATE TABLE items (id int PRIMARY KEY); INSERT INTO items VALUES (1)")
    with WORKER.connector("cdc", database.cdc_config()):
        read(database.topic("items"), 1)
        for worker in WORKERS:
            worker.stop()
        for worker in WORKERS:
            worker.start()
        database.sql("INSERT INTO items VALUES (2)")
        read(database.topic("items"), 2)
        for store in ("config", "status", "offset"):
            records = list(scan(SETTINGS[f"{store}.storage.topic"], "read_uncommitted"))
            expect_true(records, f"the {store} topic is empty")
            expect_no_secret(b"".join(record.value() or b"" for record in records), f"the {store} topic")
    for worker in WORKERS:
        expect_no_secret(worker.log.read_bytes(), f"the log of {worker.id}")


def tamper(name: str, change: Callable[[Json], object]) -> None:
    """Changes a connector's record in the config topic, and makes its first task restart."""
    topic, key = SETTINGS["config.storage.topic"], f'ottla:{{"connector":"{name}"}}'.encode()
    last = [record for record in scan(topic) if record.key() == key][-1]
    value = json.loads(last.value() or b"")
    change(value["data"])
    value["data"]["tasks"]["restarts"] = {"0": (last.offset() or 0) + 1}
    producer = Producer(CLIENT)
    producer.produce(topic, json.dumps(value), key)
    expect(producer.flush(60), 0, "unsent records")


def forged_task_configs_do_not_run() -> None:
    """unsigned task configs run as they do after an upgrade, but not with another table"""
    database = Database()
    database.sql("""CREATE TABLE items (id int PRIMARY KEY); INSERT INTO items VALUES (1);
                    CREATE TABLE salaries (id int PRIMARY KEY); INSERT INTO salaries VALUES (1)""")
    settings = {"mode": "incrementing", "incrementing.column.name": "id", "table.whitelist": "items"}
    config = database.jdbc_config(JDBC_SOURCE, settings | {"topic.prefix": database.name, "poll.interval.ms": "100"})
    items, salaries = (create_topic(database.name + table) for table in ("items", "salaries"))

    def forge(connector: Json) -> None:
        keys = connector["tasks"]["keys"][0]
        keys["task.tables"] = keys["task.tables"].replace("items", "salaries")

    def restore_unsigned(connector: Json) -> None:
        keys = connector["tasks"]["keys"][0]
        keys["task.tables"] = keys["task.tables"].replace("salaries", "items")
        connector["tasks"].pop("signature", None)

    with WORKER.connector("forged", config) as name:
        read(items, 1)
        tamper(name, forge)
        wait_for("a reaction", lambda: "no valid signature" in str(WORKER.status(name)) or list(scan(salaries)))
        expect(len(list(scan(salaries))), 0, "records of the forged table")
        tamper(name, restore_unsigned)
        database.sql("INSERT INTO items VALUES (2)")
        read(items, 2)


def patch_does_not_sign_a_changed_config() -> None:
    """PATCH rejects a config that was changed in the topic, with or without its signature, and PUT replaces it"""
    config = file_source(create_topic(unique("lines")))

    def redirect(connector: Json) -> None:
        connector["config"]["properties"]["topic"] = "elsewhere"

    def strip(connector: Json) -> None:
        connector["config"] = {"properties": connector["config"]["properties"]}

    with WORKER.connector("patched", config) as name:
        path = f"/connectors/{name}/config"
        WORKER.await_state(name)
        for change in (redirect, strip):
            tamper(name, change)
            WORKER.await_state(name, "FAILED")
            response = WORKER.call("PATCH", path, {})
            expect((response.status, "is not signed" in str(response.body)), (400, True), change.__name__)
        WORKER.create(name, config)
        WORKER.ok("PATCH", path, {"batch.size": "1"})
        WORKER.await_state(name)


def java_files_configure_a_worker() -> None:
    """a worker logs in with a JAAS file and trusts a JKS store"""
    shared = {key: SETTINGS[key] for key in ("security.protocol", "sasl.mechanism", "ottla.connect.secret.key")}
    worker = Worker(group_settings(shared | jks_trust_store(NODE / "tls/ca.crt")), ("admin", PASSWORD))
    worker.variables = jaas_variables("admin", PASSWORD)
    topic = unique("lines")
    with worker, worker.connector("in", file_source(topic)):
        expect(len(read(topic, 1)), 1, "records")
    expect_no_secret(worker.log.read_bytes(), "the log")


def comparisons_have_their_callers_rights() -> None:
    """a comparison needs Alter, and shows no key to a caller who may not read the topic"""
    database, reader, operator = Database(), User(AclOperation.DESCRIBE), User(AclOperation.ALTER)
    database.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    sink = {
        "connector.class": "IcebergSink",
        "topics": database.topic("t"),
        "iceberg.catalog.type": "hadoop",
        "iceberg.catalog.warehouse": str(FILES),
        "iceberg.tables": f"{database.name}.t",
        "iceberg.tables.auto-create-enabled": "true",
        "iceberg.control.commit.interval-ms": "1",
        "ottla.mirror.enabled": "true",
    }
    with WORKER.connector("capture", database.cdc_config()) as source, WORKER.connector("mirror", sink) as name:

        def compare(worker: Worker, headers: Config) -> Json:
            path, body = f"/connectors/{name}/comparisons/{unique('id')}", {"source": source}
            return wait_for("the result", lambda: worker.call("PUT", path, body, headers).body.get("tables"))[0]

        wait_for("an equal table", lambda: compare(WORKER, {})["result"] == "equal")
        acl = operator.acl(AclBinding, ResourceType.GROUP, f"connect-{name}", AclOperation.DESCRIBE)
        acls = [acl, operator.acl(AclBinding, ResourceType.TOPIC, database.name, AclOperation.DESCRIBE)]
        for created in ADMIN.create_acls(acls).values():
            created.result(60)
        for worker in WORKERS:
            denied = worker.call("PUT", f"/connectors/{name}/comparisons/1", {}, reader.headers)
            table = compare(worker, operator.headers)
            expect((denied.status, table["result"], table["compared"]), (403, "undecided", 0), str(table))
            expect_true("you need Read" in table["notes"][0], str(table))


def expect_no_secret(data: bytes, what: str) -> None:
    for secret in (SERVER["password"], PASSWORD, "password-", SETTINGS["ottla.connect.secret.key"]):
        expect_true(secret.encode() not in data, f"{what} contains a secret")


CHECKS = [
    requests_need_a_login,
    only_administrators_change_connectors,
    connectors_run_as_their_creator,
    stored_secrets_are_encrypted,
    forged_task_configs_do_not_run,
    patch_does_not_sign_a_changed_config,
    comparisons_have_their_callers_rights,
    java_files_configure_a_worker,
]

if __name__ == "__main__":
    with WORKERS[0], WORKERS[1]:
        sys.exit(run_suite(CHECKS))
