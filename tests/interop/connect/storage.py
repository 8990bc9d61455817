"""Configures the S3 sink for the test bucket, and reads its objects with pyarrow and fastavro."""

import json
import os

import fastavro
from checks import Failed, unique
from pyarrow import fs, parquet
from support import Json, Skipped
from workers import Config

ENDPOINT = os.environ.get("OTTLA_TEST_S3", "")
FORMATS = {
    "parquet": "io.confluent.connect.s3.format.parquet.ParquetFormat",
    "json": "io.confluent.connect.s3.format.json.JsonFormat",
    "avro": "io.confluent.connect.s3.format.avro.AvroFormat",
}


class Directory:
    """A new prefix in the bucket `test`, with objects of one format."""

    def __init__(self, extension: str, name: str = "") -> None:
        if not ENDPOINT:
            raise Skipped("needs micromamba to install SeaweedFS")
        self.extension = extension
        self.name = name or unique("sink")
        self.key, self.secret = os.environ["OTTLA_TEST_S3_KEY"], os.environ["OTTLA_TEST_S3_SECRET"]
        self.store = fs.S3FileSystem(
            endpoint_override=ENDPOINT, access_key=self.key, secret_key=self.secret, region="us-east-1"
        )

    def sink_config(self, topic: str, flush_size: int) -> Config:
        return {
            "connector.class": "io.confluent.connect.s3.S3SinkConnector",
            "topics": topic,
            "storage.class": "io.confluent.connect.s3.storage.S3Storage",
            "format.class": FORMATS[self.extension],
            "store.url": ENDPOINT,
            "s3.region": "us-east-1",
            "s3.bucket.name": "test",
            "aws.access.key.id": self.key,
            "aws.secret.access.key": self.secret,
            "topics.dir": self.name,
            "flush.size": str(flush_size),
        }

    def paths(self) -> list[str]:
        """Returns the data objects, in the order of their names and therefore of their offsets."""
        found = self.store.get_file_info(fs.FileSelector(f"test/{self.name}", allow_not_found=True, recursive=True))
        return sorted(info.path for info in found if info.is_file and info.extension == self.extension)

    def rows(self) -> list[Json]:
        rows: list[Json] = []
        try:
            for path in self.paths():
                with self.store.open_input_file(path) as file:
                    if self.extension == "parquet":
                        rows += parquet.read_table(file).to_pylist()
                    elif self.extension == "avro":
                        rows += fastavro.reader(file)
                    else:
                        rows += map(json.loads, file.read().splitlines())
        except OSError as error:
            raise Failed(f"cannot read {self.name}: {error}") from error
        return rows
