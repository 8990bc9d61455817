"""Values that SQL's columns cannot hold, written and read back by confluent-kafka's serializers."""

import json
import os
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from checks import expect
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import (
    ProtobufDeserializer,
    ProtobufSerializer,
)
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import (
    descriptor_pb2,
    descriptor_pool,
    message_factory,
    text_format,
    timestamp_pb2,
)
from server import EARLIEST, Server
from topics import create_topic, produce, read

AVRO_TYPES = {
    "at": {"type": "long", "logicalType": "timestamp-micros"},
    "id": {"type": "string", "logicalType": "uuid"},
    "either": ["null", "long", "string"],
    "kind": {"type": "enum", "name": "Kind", "symbols": ["a", "b"]},
    "hash": {"type": "fixed", "name": "Hash", "size": 2},
    "ratio": "float",
}
AVRO = {"type": "record", "name": "Event", "fields": [{"name": name, "type": it} for name, it in AVRO_TYPES.items()]}
JSON_SR = {"title": "Event", "type": "object", "properties": {"any": {}, "absent": {"type": "string"}}}
PROTOBUF = """name: "event.proto" syntax: "proto3" package: "identity" dependency: "google/protobuf/timestamp.proto"
    message_type { name: "Event" oneof_decl { name: "either" } oneof_decl { name: "_count" }
      field { name: "at" number: 1 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" label: LABEL_OPTIONAL }
      field { name: "big" number: 2 type: TYPE_FIXED64 label: LABEL_OPTIONAL }
      field { name: "delta" number: 3 type: TYPE_SINT32 label: LABEL_OPTIONAL }
      field { name: "text" number: 5 type: TYPE_STRING label: LABEL_OPTIONAL oneof_index: 0 }
      field { name: "flag" number: 6 type: TYPE_BOOL label: LABEL_OPTIONAL oneof_index: 0 }
      field { name: "count" number: 7 type: TYPE_INT32 label: LABEL_OPTIONAL oneof_index: 1 proto3_optional: true } }"""
POOL = descriptor_pool.DescriptorPool()
POOL.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
POOL.Add(text_format.Parse(PROTOBUF, descriptor_pb2.FileDescriptorProto()))
EVENT = message_factory.GetMessageClass(POOL.FindMessageTypeByName("identity.Event"))


def cases() -> dict[str, tuple[str, Any, Any, list[Any]]]:
    """Returns the columns, the serializer, the deserializer and the values of each format."""
    client = SchemaRegistryClient({"url": os.environ["REGISTRY_URLS"].split(",")[0]})
    avro = {"at": datetime(2024, 5, 31, 1, 2, 3, 456789, UTC), "id": UUID(int=7), "kind": "b", "hash": b"\xff\0"}
    untyped = [1, "1", True, "[1]", [1], None, 2**70]
    return {
        "AVRO": (
            "",
            AvroSerializer(client, json.dumps(AVRO)),
            AvroDeserializer(client),
            [avro | {"either": it, "ratio": -0.5} for it in (None, 1, "1")],
        ),
        "PROTOBUF": (
            "",
            ProtobufSerializer(EVENT, client),
            ProtobufDeserializer(EVENT, schema_registry_client=client),
            [EVENT(at={"nanos": 1}, big=2**64 - 1, delta=-1), EVENT(count=0, text=""), EVENT(flag=False)],
        ),
        "JSON_SR": (
            "",
            JSONSerializer(json.dumps(JSON_SR), client),
            JSONDeserializer(None, schema_registry_client=client),
            [{"any": it} for it in untyped],
        ),
        "JSON": (
            "(s STRING, d DOUBLE)",
            lambda value, _: json.dumps(value).encode(),
            lambda data, _: json.loads(data),
            [{"S": it, "D": 2**53 + 1} for it in untyped],
        ),
    }


def run(server: Server) -> None:
    sent, received = {}, {}
    for name, (columns, serialize, deserialize, values) in cases().items():
        topic = create_topic(f"exact_{name}")
        produce(topic, [serialize(value, SerializationContext(topic, MessageField.VALUE)) for value in values])
        server.execute(
            f"CREATE STREAM exact_{name} {columns} WITH (KAFKA_TOPIC='{topic}', VALUE_FORMAT='{name}');"
            f"CREATE STREAM copy_{name} AS SELECT * FROM exact_{name};",
            EARLIEST,
        )
        context = SerializationContext(f"COPY_{name}", MessageField.VALUE)
        sent[name] = values
        received[name] = [deserialize(record.value(), context) for record in read(context.topic, len(values))]
    expect({name: values for name, values in received.items() if values != sent[name]}, {}, "the changed copies")
