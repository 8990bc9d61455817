"""Runs docs/sql/tutorial.md, and compares its results with DuckDB's."""

import os
import re
import subprocess
from pathlib import Path

import duckdb
from checks import BOOTSTRAP, expect, expect_true
from server import Server
from support import WORK, expect_same, wait_for

PAGE = Path(__file__).parents[3] / "docs/sql/tutorial.md"
SUMMARY = "COUNT(*), COUNT(arr_delay), SUM(distance), MIN(arr_delay), MAX(arr_delay), AVG(arr_delay)"
# A query of the server, and DuckDB's if it differs.
COMPARISONS = [
    (f"SELECT origin, dest, {SUMMARY} FROM flights GROUP BY origin, dest", None),
    ("SELECT carrier, COUNT(DISTINCT dest), STDDEV(air_time) FROM flights GROUP BY carrier", None),
    (
        "SELECT * FROM carriers",
        "SELECT carrier, COUNT(*), SUM(distance), AVG(arr_delay), MAX(arr_delay) FROM flights GROUP BY carrier",
    ),
    (
        "SELECT origin, WINDOWSTART, departures FROM daily",
        "SELECT origin, epoch_ms(time_hour) // 86400000 * 86400000 AS start, COUNT(*) FROM flights GROUP BY ALL",
    ),
    (
        "SELECT origin, airport, carrier, flight, dep_delay FROM late_departures",
        """SELECT origin, name, carrier, flight, dep_delay FROM flights JOIN airports ON origin = code
           WHERE dep_delay > 120""",
    ),
]


def comparable(rows: list) -> list[tuple]:
    """Sorts rows, and rounds away the effect of the order of additions."""
    rounded = [tuple(float(f"{one:.9g}") if isinstance(one, float) else one for one in row) for row in rows]
    return sorted(rounded, key=lambda row: [str(one) for one in row])


def run(server: Server, every: int, seconds: float) -> None:
    """Uses one flight in `every`. The page's first shell block, which starts servers, is left out."""
    header, *lines = Path(os.environ["FLIGHTS"]).read_text().splitlines(keepends=True)
    sample = WORK / "flights.csv"
    sample.write_text(header + "".join(lines[::every]))
    (WORK / "bin").mkdir()
    (WORK / "bin/ottla").symlink_to(os.environ["OTTLA_BIN"])
    environment = os.environ | {
        "PATH": f"{WORK / 'bin'}:{os.environ['PATH']}",
        "OTTLA_BOOTSTRAP": BOOTSTRAP,
        "OTTLA_SQL": server.url,
    }
    blocks = re.findall(r"^```(sh|sql)\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL)[1:]
    # One shell runs all statements, because SET lasts only for its session.
    for command, language in [("bash -euo pipefail", "sh"), ("ottla sql --timeout 20m", "sql")]:
        text = "".join(body for kind, body in blocks if kind == language)
        done = subprocess.run(
            command.split(), input=text, cwd=WORK, env=environment, capture_output=True, text=True, check=False
        )
        expect(done.returncode, 0, f"the exit status of {command} ({done.stderr})")
    expect_true("Newark" in done.stdout, f"the shell printed no joined row: {done.stdout}")

    duck = duckdb.connect()
    duck.execute("CREATE TABLE flights AS FROM read_csv(?, nullstr = 'NA')", [str(sample)])
    duck.execute("CREATE TABLE airports (code TEXT, name TEXT)")
    duck.execute(re.search(r"INSERT INTO airports[^;]+", text)[0].replace("(code, name, ROWTIME)", "").replace(", 0)", ")"))
    for ours, theirs in COMPARISONS:
        wanted = comparable(duck.execute(theirs or ours).fetchall())
        expect_true(len(wanted) > 10, f"DuckDB found too few rows for {ours}")

        def probe(ours: str = ours, wanted: list = wanted) -> bool:
            expect_same(comparable(server.rows(f"{ours};")), wanted, ours)
            return True

        wait_for("DuckDB's result", probe, seconds)
