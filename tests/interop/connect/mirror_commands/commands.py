"""Runs the commands against the worker that all checks share, and reads their results."""

import functools
import json
import os
import subprocess

from checks import BOOTSTRAP, expect_true
from database import SERVER, Database
from lakes import Lake, read_duckdb
from mysql_database import MySqlDatabase
from support import wait_for
from workers import FILES, Worker, group_settings

WORKER = Worker(group_settings())
QUICK = ["--commit-interval", "200ms", "--warehouse", str(FILES)]


def run(*arguments, status=0, variables=None):
    """Returns what the command prints to both outputs."""
    command = [os.environ["OTTLA_BIN"], "--bootstrap-server", BOOTSTRAP, *arguments]
    environment = os.environ | {"OTTLA_CONNECT": f"http://{WORKER.id}"} | (variables or {})
    done = subprocess.run(command, capture_output=True, input="", text=True, env=environment, check=False, timeout=300)
    expect_true(status in (None, done.returncode), f"{arguments}: {done.returncode}: {done.stdout}{done.stderr}")
    expect_true(SERVER["password"] not in done.stdout + done.stderr, "the output has the password")
    return done.stdout, done.stderr


def result(*arguments, **options):
    return json.loads(run("--output", "json", *arguments, **options)[0])


def mirror(database, *arguments, call=result, **options):
    if isinstance(database, Database):
        server, scheme, variable = SERVER, "postgres", "PGPASSWORD"
    else:
        server, scheme, variable = database.server, database.flavor, "MYSQL_PWD"
    url = f"{scheme}://{server['user']}@{server['host']}:{server['port']}/{database.name}"
    return call("connect", "mirror", url, *arguments, **{"variables": {variable: server["password"]}} | options)


def verdicts(report):
    return {table["iceberg_table"].partition(".")[2]: table["result"] for table in report["tables"]}


def settled(name, *arguments):
    """Compares until no change is in flight."""

    def probe():
        report = result("connect", "compare", name, *arguments, status=None)
        return all(table["in_flight"] == 0 and table["result"] != "undecided" for table in report["tables"]) and report

    return wait_for(f"a verdict on {name}", probe)


def differences(report):
    return [(key["kind"], key["key"], key["columns"]) for table in report["tables"] for key in table["keys"]]


def states(database):
    tables = mirror(database, "--status", status=None)["status"]["tables"]
    return {table["table"].partition(".")[2]: table["state"] for table in tables}


def ids(name, table):
    return sorted(row["id"] for row in read_duckdb(directory(name).table(table), None))


def await_ids(name, table, wanted):
    wait_for(f"the rows of {table}", lambda: ids(name, table) == wanted)


def directory(name):
    lake = Lake("directory")
    lake.namespace = name
    return lake


def connectors(name):
    return [connector for connector in WORKER.ok("GET", "/connectors") if connector.startswith(name)]


def remove(name):
    for connector in connectors(name):
        WORKER.ok("DELETE", f"/connectors/{connector}")


def database_on(flavor):
    return Database() if flavor == "postgres" else MySqlDatabase(flavor)


def on(flavor, function):
    check = functools.partial(function, flavor)
    check.__name__ = f"{function.__name__}_on_{flavor}"
    check.__doc__ = f"on {flavor}, {function.__doc__}"
    return check
