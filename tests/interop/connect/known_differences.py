"""What the differential suite leaves out of its comparisons. See also docs/testing/services.md."""

import json

from support import Json


def masked(value: Json, keys: set[str]) -> Json:
    """Replaces the values of some keys with their type, at any depth."""
    if isinstance(value, list):
        return [masked(item, keys) for item in value]
    if isinstance(value, dict):
        return {key: type(item).__name__ if key in keys else masked(item, keys) for key, item in value.items()}
    return value


def comparable_event(event: Json) -> Json:
    """Masks what depends on when and by which release an event was captured."""
    event = json.loads(json.dumps(event))
    # Only Ottla names the unchanged TOAST values in headers.
    own = ("__ottla.unchanged.", "__ottla.partitioned")
    headers = [header for header in event["headers"] if not header[0].startswith(own)]
    event["headers"] = [[name, "ID" if name.endswith(".runId") else value] for name, value in headers]
    payload = event["value"] and event["value"]["payload"]
    if payload and "source" in payload:
        times = {"ts_ms", "ts_us", "ts_ns"}
        # Each connector takes its snapshot at its own time and WAL position.
        # A schema change has no op.
        is_read = payload.get("op", payload["source"]["snapshot"] and "r") == "r"
        snapshot = times | {"lsn", "txId", "sequence"} if is_read else set()
        source = masked(payload["source"], snapshot | {"version"})
        event["value"]["payload"] = masked(payload, times) | {"source": source}
        # With binary.handling.mode=base64, Debezium has null instead of the placeholder for a TOAST value.
        if (payload.get("after") or {}).get("big_bytes") == "UNCHANGED":
            event["value"]["payload"]["after"]["big_bytes"] = None
    for collection in (payload or {}).get("data_collections") or []:
        # Debezium prints a Java object here.
        if "LogicalDecodingMessageId@" in collection["data_collection"]:
            collection["data_collection"] = "LOGICAL_DECODING_MESSAGE"
    return event


# The columns of the samples for which Debezium's stream differs from its snapshot.
MYSQL_SNAPSHOT_VALUES = {
    "dates": ["ts2", "ts3", "ts6"],
    "defaults": ["now6"],
    "documents": ["j"],
    "integers": ["y"],
    "labels": ["e"],
    "own_types": ["u", "du"],
}
# Debezium's snapshot rounds these, and Ottla's has the values of its stream.
MYSQL_STREAM_VALUES = {"fractions": ["f", "fu"]}
# Debezium leaves SQL's escapes in these parts of a column's schema.
MYSQL_ESCAPED = {("defaults", "v"): "default", ("defaults", "b"): "default", ("labels", "e"): "parameters"}


def comparable_mysql_events(kafka: dict[str, list[Json]], ottla: dict[str, list[Json]]) -> tuple[Json, Json]:
    """Masks the listed differences. Debezium's snapshot and inserts have the same rows, and get the same values."""
    left, right = ({topic: list(map(comparable_event, side[topic])) for topic in side} for side in (kafka, ottla))
    for event in left.get("PREFIX", []) + right.get("PREFIX", []):
        for change in event["value"]["payload"]["tableChanges"]:
            for column in (change["table"] or {}).get("columns", []):
                if (event["value"]["payload"]["source"]["table"], column["name"]) in MYSQL_ESCAPED:
                    column["defaultValueExpression"] = None
    for event in left.get("PREFIX.transaction", []) + right.get("PREFIX.transaction", []):
        payload = event["value"]["payload"]
        # Debezium lists the tables in a hash map's order, and gives MariaDB's BEGIN the previous event's time.
        (payload["data_collections"] or []).sort(key=str)
        if payload["status"] == "BEGIN":
            payload["ts_ms"] = None
    for topic, events in left.items():
        table = topic.rpartition(".")[2]
        for column in MYSQL_SNAPSHOT_VALUES.get(table, []) + MYSQL_STREAM_VALUES.get(table, []):
            rows = [event["value"]["payload"]["after"] for event in events]
            for first, second in zip(rows[: len(rows) // 2], rows[len(rows) // 2 :], strict=True):
                first[column] = second[column] = (second if table in MYSQL_STREAM_VALUES else first)[column]
        # Debezium's snapshot has 2000 for the YEAR 0000, even with enable.time.adjuster=false.
        for event in right.get(topic, []) if table == "integers" else []:
            row = event["value"]["payload"]["after"]
            row["y"] = 2000 if row["y"] == 0 else row["y"]
        for (name, column), part in MYSQL_ESCAPED.items():
            for event in events + right.get(topic, []) if name == table else []:
                for row in event["value"]["schema"]["fields"][:2]:
                    next(field for field in row["fields"] if field["field"] == column)[part] = None
    return left, right


def comparable_response(call: Json) -> Json:
    body = call["body"]
    if isinstance(body, str) and body.startswith("{"):
        # Kafka Connect omits the content type of some errors.
        body = json.loads(body)
    if isinstance(body, dict) and "error_count" in body:
        invalid = [entry["value"]["name"] for entry in body["configs"] if entry["value"] and entry["value"]["errors"]]
        shapes = {(*sorted(entry["definition"] or ()), *sorted(entry["value"])) for entry in body["configs"][:1]}
        body = {"name": body["name"], "invalid keys": sorted(invalid), "fields": sorted(shapes)}
    elif call["request"]["path"].startswith("/connector-plugins") and isinstance(body, list):
        # The plugins and their keys differ, so only the fields of the entries are compared.
        body = sorted({field for entry in body for field in entry})
    if isinstance(body, dict) and "offsets" in body:
        # The file source's offset also identifies the file.
        for entry in body["offsets"]:
            (entry["offset"] or {}).pop("ottla.fingerprint", None)
    if call["status"] >= 400:
        body = masked(body, {"message"})
    body = masked(body, {"version", "commit", "trace"})
    return {"status": call["status"], "location": call["location"], "body": body}


def comparable_responses(kafka: dict[str, Json], ottla: dict[str, Json]) -> tuple[Json, Json]:
    left, right = ({label: comparable_response(call) for label, call in side.items()} for side in (kafka, ottla))
    for call in left.values():
        # Kafka Connect reports some invalid requests as server errors.
        if call["status"] == 500:
            call["status"] = call["body"]["error_code"] = 400
    # A task has no Java class, and a restart clears its trace immediately.
    del left["get /tasks"]["body"][0]["config"]["task.class"]
    del left["restart a failed task"]["body"]["tasks"][0]["trace"]
    return left, right
