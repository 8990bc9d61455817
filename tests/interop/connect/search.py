"""The OpenSearch server that `run` has prepared, and the config of its sink."""

import http.client
import json
import os
from urllib.parse import quote

from checks import Failed
from support import Json
from workers import Config

URL = os.environ.get("OTTLA_TEST_OPENSEARCH", "")
SEARCH_SINK = "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector"


def call(method: str, path: str) -> Json:
    """Returns the body of a successful response."""
    connection = http.client.HTTPConnection(URL.removeprefix("http://"), timeout=120)
    try:
        connection.request(method, path)
        response = connection.getresponse()
        body = response.read()
    except (OSError, http.client.HTTPException) as error:
        raise Failed(f"{method} {path}: {error}") from error
    finally:
        connection.close()
    if response.status != 200:
        raise Failed(f"{method} {path} returned {response.status}: {body[:300]!r}")
    # As text, a decimal keeps its digits.
    return json.loads(body, parse_float=str)


def is_ready() -> bool:
    return bool(call("GET", "/_cluster/health?wait_for_status=yellow&timeout=5s"))


def query(topic: str, size: int) -> Json:
    """Returns the hits of everything in a topic's index. A missing index counts as empty."""
    index = f"/{topic.lower()}"
    call("POST", f"{index}/_refresh?ignore_unavailable=true")
    options = "ignore_unavailable=true&allow_partial_search_results=false&track_total_hits=true"
    return call("GET", f"{index}/_search?size={size}&{options}")["hits"]


def documents(topic: str) -> dict[str, Json]:
    return {hit["_id"]: hit["_source"] for hit in query(topic, 10_000)["hits"]}


def remove_documents(topic: str) -> None:
    """Empties a topic's index but keeps it, because the sink stops at a deleted one."""
    # This build of OpenSearch lacks the module with `_delete_by_query`.
    for name in documents(topic):
        call("DELETE", f"/{topic.lower()}/_doc/{quote(name, safe='')}")


def replica_config(topics: list[str]) -> Config:
    """Returns a config that keeps one document for each row that the change events describe."""
    return {
        "connector.class": SEARCH_SINK,
        "connection.url": URL,
        "topics": ",".join(topics),
        "behavior.on.null.values": "delete",
        "transforms": "unwrap",
        "transforms.unwrap.type": "io.debezium.transforms.ExtractNewRecordState",
        "transforms.unwrap.delete.tombstone.handling.mode": "tombstone",
        "transforms.unwrap.replace.null.with.default": "false",
    }
