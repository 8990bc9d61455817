"""Leaves the state of Tabular's Iceberg sink behind, as its source shows. Maven Central does not have that sink."""

import io
import json
import struct
from uuid import uuid4

import fastavro
import pyarrow
import pyarrow.parquet
from confluent_kafka import Consumer, TopicPartition
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.table import Table
from support import Json
from topics import CLIENT

SINK = "io.tabular.iceberg.connect.IcebergSinkConnector"
DATA_WRITTEN, COMMIT_COMPLETE = 1, 4


def commit_offset(group: str, topic: str, offset: int) -> None:
    consumer = Consumer(CLIENT | {"group.id": group})
    consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
    consumer.close()


def write_file(table: Table, rows: list[Json]) -> Json:
    """Writes a data file that no snapshot has, and returns its description in an event."""
    path = f"{table.location()}/data/{uuid4()}.parquet"
    with table.io.new_output(path).create() as output:
        pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows, schema_to_pyarrow(table.schema())), output)
    return {"path": path, "format": "PARQUET", "count": len(rows), "size": len(table.io.new_input(path))}


class Events:
    """Encodes events as release 0.6.19 does, or with `is_former` as the releases before 0.6.17."""

    def __init__(self, group: str, is_former: bool) -> None:
        self.group, self.is_former = group, is_former

    def record(self, names: tuple[str, str], fields: list[tuple[int, str, Json]]) -> Json:
        """`names` has the current name and the former one. The fields are named in the former way."""
        package = "io.tabular" if self.is_former else "org.apache"
        return {
            "type": "record",
            "name": names[self.is_former],
            "namespace": f"{package}.iceberg.connect.events",
            "fields": [
                {"name": name, "type": kind, "field-id": "-1" if self.is_former else number}
                for number, name, kind in fields
            ],
        }

    def encode(self, kind: int, payload_schema: Json, payload: Json) -> bytes:
        fields = [
            (10500, "id", {"type": "fixed", "name": "uuid", "size": 16}),
            (10501, "type", "int"),
            (10502, "timestamp", "long"),
            (10503, "groupId", "string"),
            (10504, "payload", payload_schema),
        ]
        if self.is_former:
            fields[3], fields[4] = fields[4], fields[3]
        schema, output = self.record(("Event", "Event"), fields), io.BytesIO()
        event = {"id": uuid4().bytes, "type": kind, "timestamp": 1, "groupId": self.group, "payload": payload}
        fastavro.schemaless_writer(output, schema, event)
        text = json.dumps(schema).encode()
        return b"\xc2\x01" + struct.pack(">H", len(text)) + text + output.getvalue()

    def commit_complete(self) -> bytes:
        schema = self.record(("CommitComplete", "CommitCompletePayload"), [(10000, "commitId", "uuid")])
        return self.encode(COMMIT_COMPLETE, schema, {"commitId": uuid4().bytes})

    def data_written(self, table: Table, data: list[Json], deletes: list[Json]) -> bytes:
        def files(name: str) -> Json:
            columns = [(100, "path", "string"), (101, "format", "string")]
            columns += [(103, "count", "long"), (104, "size", "long")]
            fields = [{"name": column, "type": kind, "field-id": number} for number, column, kind in columns]
            return ["null", {"type": "array", "items": {"type": "record", "name": name, "fields": fields}}]

        parts = [(10601, "namespace", {"type": "array", "items": "string"}), (10603, "name", "string")]
        fields = [
            (10300, "commitId", "uuid"),
            (10301, "tableName", self.record(("TableReference", "TableName"), parts)),
            (10302, "dataFiles", files("GenericDataFile")),
            (10304, "deleteFiles", files("GenericDeleteFile")),
        ]
        name = {"namespace": list(table.name()[:-1]), "name": table.name()[-1]}
        payload = {"commitId": uuid4().bytes, "tableName": name, "dataFiles": data, "deleteFiles": deletes}
        return self.encode(DATA_WRITTEN, self.record(("DataWritten", "CommitResponsePayload"), fields), payload)
