"""Runs queries in ClickHouse for lakes.py, in ClickHouse's own environment."""

import chdb
from engine import serve

SETTINGS = "max_threads = 1, output_format_arrow_string_as_string = 0"
connection = chdb.connect()


def query(text: str) -> bytes:
    return connection.query(f"{text} SETTINGS {SETTINGS}", "Arrow").bytes()


serve(query)
