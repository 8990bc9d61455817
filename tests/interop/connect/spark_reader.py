"""Runs statements and streaming reads in one Spark session for lakes.py, in Spark's own environment."""

import os
import sys
import uuid
from typing import Any

from engine import serve
from pyspark.sql import SparkSession

os.environ["PYSPARK_PYTHON"] = sys.executable
SETTINGS = {
    "spark.driver.extraClassPath": os.environ["SPARK_CLASSPATH"],
    "spark.driver.host": "127.0.0.1",
    "spark.driver.bindAddress": "127.0.0.1",
    "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
    "spark.ui.enabled": "false",
    "spark.sql.extensions": "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions",
    # The tables are tiny, so planning and compiling would take longer than running.
    "spark.sql.shuffle.partitions": "1",
    "spark.sql.adaptive.enabled": "false",
    "spark.sql.codegen.wholeStage": "false",
}
spark = SparkSession.builder.master("local[1]").config(map=SETTINGS).getOrCreate()


def use_catalog(properties: dict[str, str]) -> None:
    name = f"lake_{uuid.uuid5(uuid.NAMESPACE_OID, str(properties)).hex}"
    spark.conf.set(f"spark.sql.catalog.{name}", "org.apache.iceberg.spark.SparkCatalog")
    for key, value in (properties | {"cache-enabled": "false"}).items():
        spark.conf.set(f"spark.sql.catalog.{name}.{key}", value)
    spark.catalog.setCurrentCatalog(name)


def query(catalog: dict[str, str], text: str) -> list[Any]:
    use_catalog(catalog)
    return [row.asDict(True) for row in spark.sql(text).collect()]


def stream(catalog: dict[str, str], table: str) -> list[Any]:
    """Returns the rows of a new streaming read."""
    use_catalog(catalog)
    name = f"stream_{uuid.uuid4().hex}"
    writer = spark.readStream.format("iceberg").load(table).writeStream.format("memory").queryName(name)
    running = writer.option("checkpointLocation", os.path.abspath(name)).start()
    running.processAllAvailable()
    running.stop()
    return query(catalog, f"SELECT * FROM {name}")


serve(query, stream)
spark.stop()
