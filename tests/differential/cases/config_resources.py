"""ListConfigResources, broker loggers and client telemetry."""

from typing import Any

from builders import (
    BROKER,
    BROKER_LOGGER,
    CLIENT_METRICS,
    GROUP,
    TOPIC,
    describe_configs,
)
from codec import NO_UUID, Message
from session import Session, case, error_codes

SET, DELETE, APPEND = range(3)


def change(kind: int, name: str, configs: dict[str, str | None], operation: int = SET) -> Message:
    changes = [{"name": key, "value": value, "config_operation": operation} for key, value in configs.items()]
    return {"resources": [{"resource_type": kind, "resource_name": name, "configs": changes}]}


@case("ListConfigResources")
def listing(s: Session) -> None:
    s.topic()
    stored: list[tuple[int, str, dict[str, str | None]]] = [
        (GROUP, s.name("g"), {"consumer.session.timeout.ms": "50000"}),
        (CLIENT_METRICS, s.name("m"), {"match": "client_id=nobody"}),
    ]

    def check(step: str, *types: int) -> None:
        """Compares the brokers and this case's resources."""
        response = s.call(s.api, resource_types=list(types))
        listed = response["config_resources"]
        own = [one for one in listed if one["resource_name"] == "1" or one["resource_name"].startswith(s.name(""))]
        s.record(step, {**response, "config_resources": own})

    for resource in stored:
        s.require("IncrementalAlterConfigs", **change(*resource))
    s.check("brokers", resource_types=[BROKER, BROKER_LOGGER, BROKER])
    s.check("unknown type", resource_types=[TOPIC, 3])
    check("all")
    check("groups", GROUP)
    for resource in stored:
        s.require("IncrementalAlterConfigs", **change(*resource, DELETE))
    check("deleted", GROUP, CLIENT_METRICS)


@case("IncrementalAlterConfigs", once=True)
def loggers(s: Session) -> None:
    steps: dict[str, Message] = {
        "set": change(BROKER_LOGGER, "1", {"root": "WARN"}),
        "lower case": change(BROKER_LOGGER, "1", {"root": "warn"}),
        "off": change(BROKER_LOGGER, "1", {"root": "OFF"}),
        "null": change(BROKER_LOGGER, "1", {"root": None}),
        "delete the root": change(BROKER_LOGGER, "1", {"root": None}, DELETE),
        "delete an unknown logger": change(BROKER_LOGGER, "1", {"no.such.logger": None}, DELETE),
        "append": change(BROKER_LOGGER, "1", {"root": "WARN"}, APPEND),
        "other broker": change(BROKER_LOGGER, "7", {"root": "WARN"}),
        "no broker": change(BROKER_LOGGER, "", {"root": "WARN"}),
    }
    for step, request in steps.items():
        s.check(step, **request, validate_only=True)
    s.check("replace", "AlterConfigs", resources=[{"resource_type": BROKER_LOGGER, "resource_name": "1"}])
    response = s.call("DescribeConfigs", **describe_configs(BROKER_LOGGER, "1", "root", include_synonyms=True))
    # The default levels differ.
    s.record("describe", {"configs": [{**one, "value": ""} for one in response["results"][0]["configs"]]})


@case("IncrementalAlterConfigs", once=True)
def subscription_values(s: Session) -> None:
    values = {
        "interval.ms": ("", "x", "99", "100", "3600000", "3600001"),
        "metrics": ("", "*", "a,b", "a,a", "a,,b"),
        "match": ("", "client_id", "client_id=", "client_id=a=b", "client_id=(", " client_id = a.*", "host=a"),
    }
    for key, texts in values.items():
        requests = {text: change(CLIENT_METRICS, s.name("m"), {key: text}) for text in texts}
        responses = {text: s.call(s.api, **request, validate_only=True) for text, request in requests.items()}
        s.record(key, {repr(text): next(error_codes(response), "NONE") for text, response in responses.items()})


@case("IncrementalAlterConfigs", once=True)
def telemetry(s: Session) -> None:
    """Kafka advertises the telemetry APIs only if it has a plugin, but it always serves them."""
    client, name = s.name("client"), s.name("m")
    configs: dict[str, str | None] = {"metrics": "a", "interval.ms": "200000", "match": f"client_id={client}"}
    s.require(s.api, **change(CLIENT_METRICS, name, configs))

    def subscribe(step: str, client_id: str = client) -> Message:
        """Starts a client instance, and returns the fields of its pushes."""
        via = s.connect(client_id)
        response = s.call("GetTelemetrySubscriptions", version=0, via=via, client_instance_id=NO_UUID)
        ids = {key: response.pop(key) for key in ("client_instance_id", "subscription_id")}
        s.record(f"{step}, subscription", response)
        return {"via": via, **ids}

    def push(step: str, instance: Message, **fields: Any) -> None:
        s.check(step, "PushTelemetry", version=0, **(instance | fields))

    def get_again(step: str, instance: Message) -> None:
        request = {key: instance[key] for key in ("via", "client_instance_id")}
        response = s.call("GetTelemetrySubscriptions", version=0, **request)
        same = {key: response[key] == instance[key] for key in ("client_instance_id", "subscription_id")}
        s.record(step, response | same)

    subscribe("no match", "other")
    instance = subscribe("regular")
    get_again("early request", instance)
    push("first push", instance, metrics=b"\x0a\x00")
    push("early push", instance)
    push("terminating push", instance, terminating=True)
    push("after the end", instance)
    push("no instance id", instance, client_instance_id=NO_UUID)
    for step, fields in {"codec": {"compression_type": 9}, "large": {"metrics": bytes(2**20 + 1)}}.items():
        instance = subscribe(step)
        push(step, instance, **fields)
        get_again(f"{step}, request", instance)

    instance = subscribe("change")
    s.require(s.api, **change(CLIENT_METRICS, name, {"metrics": "*"}))
    push("old subscription", instance)
    get_again("new subscription", instance)
    s.require(s.api, **change(CLIENT_METRICS, name, configs, DELETE))
