"""A topic's visible fields, and a role that may browse only those."""

import json

import httpx
from checks import expect, expect_true
from fixture import (
    FACTS,
    HTTP_URL,
    PASSWORD,
    expect_includes,
    expect_rejected,
    login,
    ottla,
)
from support import Json, wait_for
from topics import produce

ORDER = {"id": 41, "card": "4111-1111", "items": [{"sku": "A-1", "price": 3}]}


def browse() -> Json:
    """Returns the records that the console shows to the role's member."""
    url = f"{HTTP_URL}/api/v1/topics/cards/records/export.jsonl?from=oldest"
    response = httpx.get(url, auth=("agent", PASSWORD), timeout=90, trust_env=False)
    expect(response.status_code, 200, f"the status of the export ({response.text})")
    is_masked = "A-1" in response.text and "card" not in response.text.replace("cards", "") and "4111-" not in response.text
    expect_true(is_masked, f"the export does not have exactly the visible fields: {response.text}")
    return [json.loads(line) for line in response.text.splitlines()]


def write() -> None:
    ottla("user create agent", stdin=PASSWORD)
    ottla("topic create cards")
    ottla("config set --topic cards ottla.masking.visible.fields=value.id,value.items[*].sku")
    produce("cards", [json.dumps(ORDER).encode()])
    ottla("acl add Role:support --masked-topic cards --operation read")
    ottla("role add support agent")
    FACTS["masked-records"] = wait_for("the masked records", browse)


def mask_applies() -> None:
    """a masked viewer sees the same fields in the console, and nothing over the Kafka protocol"""
    expect_includes(wait_for("the masked records", browse), FACTS["masked-records"], "the masked records")
    expect_rejected("consume cards --from-beginning --until-end", login("agent"), "authoriz")


CHECKS = [mask_applies]
