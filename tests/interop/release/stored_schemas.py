"""Schemas in three formats, with references, configs, modes, a context and deletions."""

import json

import httpx
from checks import Failed, expect, expect_true
from fixture import (
    ADMIN,
    FACTS,
    PASSWORD,
    REGISTRY_URL,
    expect_includes,
    expect_rejected,
    ottla,
)
from support import Json, wait_for
from topics import produce

HTTP = httpx.Client(base_url=REGISTRY_URL, auth=("admin", PASSWORD), timeout=90, trust_env=False)
IMPORTED_ID = 500
# For each format: the name of the reference, and the schema that it refers to.
REFERENCED = {
    "AVRO": ("Item", '{"type":"record","name":"Item","fields":[{"name":"name","type":"string"}]}'),
    "JSON": ("item.json", '{"type":"string"}'),
    "PROTOBUF": ("item.proto", 'syntax = "proto3"; message Item { string name = 1; }'),
}
PATHS = [
    *(f"/subjects/order-{kind}/versions/1" for kind in REFERENCED),
    *(f"/subjects/item-{kind}/versions/1/referencedby" for kind in REFERENCED),
    *("/subjects", "/subjects?deleted=true", "/subjects/soft/versions/1?deleted=true", "/contexts"),
    *("/subjects/:.staging:plain/versions/1", "/subjects/alias/versions/1", "/subjects/imported/versions/7"),
    *("/subjects/loose/versions", "/subjects/loose/versions/2", "/config", "/config/loose", "/mode/frozen"),
]


def call(method: str, path: str, body: Json = None, status: int = 200) -> Json:
    def attempt() -> httpx.Response:
        try:
            response = HTTP.request(method, path, json=body)
        except httpx.TransportError as error:
            raise Failed(str(error)) from error
        expect_true(not response.is_server_error, response.text)
        return response

    response = wait_for(f"{method} {path}", attempt)
    expect(response.status_code, status, f"the status of {method} {path} ({response.text})")
    return response.json()


def register(subject: str, body: Json, status: int = 200) -> int:
    return call("POST", f"/subjects/{subject}/versions", body, status).get("id")


def primitive(name: str) -> Json:
    return {"schema": json.dumps(name)}


def order(kind: str, *types: str) -> Json:
    """Returns a schema with a referenced item, and an optional field of each type: string or boolean."""
    reference = REFERENCED[kind][0]
    numbered = list(enumerate(types, 2))
    if kind == "AVRO":
        fields = [{"name": f"f{tag}", "type": ["null", name], "default": None} for tag, name in numbered]
        text = json.dumps({"type": "record", "name": "Order", "fields": [{"name": "item", "type": reference}, *fields]})
    elif kind == "JSON":
        properties = {"item": {"$ref": reference}} | {f"f{tag}": {"type": name} for tag, name in numbered}
        text = json.dumps({"type": "object", "properties": properties, "additionalProperties": False})
    else:
        body = " ".join(f"{name.replace('boolean', 'bool')} f{tag} = {tag};" for tag, name in numbered)
        text = f'syntax = "proto3"; import "{reference}"; message Order {{ Item item = 1; {body} }}'
    references = [{"name": reference, "subject": f"item-{kind}", "version": 1}]
    return {"schemaType": kind, "schema": text, "references": references}


def write() -> None:
    call("PUT", "/config", {"compatibility": "BACKWARD_TRANSITIVE"})
    for kind, (_, schema) in REFERENCED.items():
        register(f"item-{kind}", {"schemaType": kind, "schema": schema})
        register(f"order-{kind}", order(kind, "string"))
    for subject in ("soft", "frozen", "loose", ":.staging:plain"):
        register(subject, primitive("string"))
    call("PUT", "/config/loose", {"compatibility": "NONE", "defaultMetadata": {"properties": {"owner": "shop"}}})
    rule = {"name": "positive", "kind": "CONDITION", "mode": "WRITE", "type": "CEL", "expr": "message > 0"}
    register("loose", primitive("int") | {"ruleSet": {"domainRules": [rule]}})
    call("PUT", "/config/alias", {"alias": "frozen"})
    call("PUT", "/mode/frozen", {"mode": "READONLY"})
    call("PUT", "/mode/imported", {"mode": "IMPORT"})
    register("imported", primitive("double") | {"id": IMPORTED_ID, "version": 7})
    FACTS["validated-id"] = register("validated-value", primitive("string"))
    ottla("topic create validated --config ottla.value.payload.validation=true")


def write_before_crash() -> None:
    FACTS["deleted-id"] = register("hard", primitive("bytes"))
    for path in ("soft", "loose/versions/1", "hard", "hard?permanent=true"):
        call("DELETE", f"/subjects/{path}")
    FACTS["registry"] = {path: call("GET", path) for path in PATHS}


def registry_resumes() -> None:
    """schemas keep their IDs and evolve under the stored references, configs, modes and deletions"""
    for path, body in FACTS["registry"].items():
        expect_includes(call("GET", path), body, path)
    for kind in REFERENCED:
        subject = f"order-{kind}"
        stored = FACTS["registry"][f"/subjects/{subject}/versions/1"]
        expect(register(subject, order(kind, "string")), stored["id"], f"the ID of the same {kind} schema")
        register(subject, order(kind, "boolean"), 409)
        new_id = register(subject, order(kind, "string", "string"))
        expect_true(new_id > FACTS["deleted-id"], f"the ID {new_id} may have been used before")
        call("DELETE", f"/subjects/item-{kind}", status=422)
    call("GET", f"/schemas/ids/{FACTS['deleted-id']}", status=404)
    register("frozen", primitive("bytes"), 422)
    register("loose", primitive("boolean"))
    expect(call("GET", "/subjects/loose/versions"), [2, 3], "the versions")


def topic_validates() -> None:
    """a topic validates records against a stored schema"""
    produce("validated", [b"\0" + FACTS["validated-id"].to_bytes(4) + b"\x04ok"])
    expect_rejected("produce validated", ADMIN, "invalid")


CHECKS = [registry_resumes, topic_validates]
