"""Copies generated tables with several levels of foreign keys, whose actions are active in the copies."""

import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from random import Random
from threading import Lock

import psycopg
from checks import Failed, expect, expect_true
from database import Database
from generated.case import STALL_SECONDS, chosen_seeds
from support import WORK, wait_for
from workers import Config, Worker, group_settings

ROUNDS = 8
TRANSACTIONS_PER_ROUND = 8
# The sink holds at most 10,000 records, and a delete has two.
BULK_ROWS = 6000
# Concurrent grants on one parameter conflict in PostgreSQL's catalog.
GRANTS = Lock()


@dataclass
class Table:
    """Besides `key` and the columns of `parents`, it has the integer `n`."""

    name: str
    key: list[str]
    # Each table that it refers to, with the referring columns.
    parents: list[tuple[Table, list[str]]] = field(default_factory=list)
    is_partitioned: bool = False

    @property
    def id(self) -> str:
        return self.key[-1]


class Family:
    """Tables and their statements. With `is_ordinary`, the sink must apply all without a privilege."""

    def __init__(self, random: Random, is_ordinary: bool) -> None:
        self.random, self.is_ordinary = random, is_ordinary
        self.tables: list[Table] = []
        self.definition = ";\n".join(self.new_table() for _ in range(random.randint(3, 5)))

    def new_table(self) -> str:
        random, number = self.random, len(self.tables)
        table = Table(f"tab{number}", [f"id{number}"], is_partitioned=not self.is_ordinary and random.random() < 0.25)
        if self.tables:
            parent = random.choice([self.tables[-1], self.tables[-1], *self.tables])
            table.parents.append((parent, parent.key))
            if random.random() < 0.5:
                table.key = parent.key + table.key
        self.tables.append(table)
        if not self.is_ordinary and random.random() < 0.25:
            second = random.choice(self.tables)
            table.parents.append((second, [f"other_{column}" for column in second.key]))
        columns = dict.fromkeys([*table.key, *(column for _, own in table.parents for column in own), "n"])
        parts = [*(f"{column} integer" for column in columns), f"PRIMARY KEY ({', '.join(table.key)})"]
        for parent, own in table.parents:
            actions = ["CASCADE"] * 2 + ["SET NULL"] * (own[0] not in table.key)
            timing = random.choice(["", "", "", " DEFERRABLE INITIALLY DEFERRED"])
            parts.append(
                f"FOREIGN KEY ({', '.join(own)}) REFERENCES {parent.name} "
                f"ON DELETE {random.choice(actions)} ON UPDATE {random.choice(actions)}{timing}"
            )
        sql = f"CREATE TABLE {table.name} ({', '.join(parts)})"
        if table.is_partitioned:
            sql += f" PARTITION BY HASH ({random.choice(table.key)})"
            for n in range(2):
                bound = f"FOR VALUES WITH (MODULUS 2, REMAINDER {n})"
                sql += f"; CREATE TABLE {table.name}_{n} PARTITION OF {table.name} {bound}"
        return sql

    def pick(self, table: Table, rows: int = 1) -> str:
        """Returns a subquery for the keys of some rows."""
        key, salt = ", ".join(table.key), self.random.randrange(999)
        return f"(SELECT {key} FROM {table.name} ORDER BY md5(concat({key}, {salt})) LIMIT {rows})"

    def insert(self, table: Table) -> str:
        values = {table.id: f"(SELECT coalesce(max({table.id}), 0) + 1 FROM {table.name})", "n": "0"}
        source = "(SELECT) one"
        for number, (parent, own) in enumerate(table.parents):
            values |= {column: f"p{number}.{other}" for column, other in zip(own, parent.key, strict=True)}
            source += f" LEFT JOIN {self.pick(parent)} p{number} ON true"
        return f"INSERT INTO {table.name} ({', '.join(values)}) SELECT {', '.join(values.values())} FROM {source}"

    def change(self, table: Table, kinds: list[str], rows: int) -> str:
        where = f"WHERE ({', '.join(table.key)}) IN {self.pick(table, rows)}"
        update = f"UPDATE {table.name} SET"
        match self.random.choice(kinds):
            case "delete":
                return f"DELETE FROM {table.name} {where}"
            case "value":
                return f"{update} n = n + 1 {where}"
            case "parent" if table.parents:
                parent, own = self.random.choice(table.parents)
                return f"{update} ({', '.join(own)}) = {self.pick(parent)} {where}"
            case "key":
                return f"{update} {table.id} = {table.id} + {self.random.randint(1, 9)} {where}"
            case "shift":
                # An index scan updates the lowest key first, so each row takes the former key of another.
                return f"{update} {table.id} = {table.id} - 1 WHERE {table.key[0]} > -1000000"
        return self.insert(table)

    def statement(self) -> str:
        random = self.random
        table = random.choice(self.tables)
        if self.is_ordinary or random.random() < 0.5:
            kinds = ["insert"] * 3 + ["delete", "value", "parent", "key", "shift"]
            return self.change(table, kinds, random.choice([1, 1, 2]))
        # The source runs the actions of all parts after the last one.
        parent = random.choice(table.parents)[0] if table.parents else table
        parts = [
            self.change(parent, ["delete", "delete", "key", "shift"], random.choice([1, 2])),
            self.change(table, ["parent"] * 3 + ["delete", "value", "key", "insert"], random.randint(1, 9)),
        ]
        if random.random() < 0.3:
            parts.insert(random.randrange(3), self.change(random.choice(self.tables), ["parent", "delete", "key"], 2))
        # The main statement runs first.
        if random.random() < 0.3:
            parts.reverse()
        return f"WITH {', '.join(f'part{n} AS ({sql})' for n, sql in enumerate(parts[1:]))} {parts[0]}"

    def transaction(self) -> str:
        return "; ".join(self.statement() for _ in range(self.random.choice([1, 1, 2, 3])))


class Copy:
    """A copy with the source's definitions and rows, and its sink."""

    def __init__(self, source: Database, worker: Worker, is_privileged: bool, settings: Config) -> None:
        self.worker, self.is_privileged, self.pauses = worker, is_privileged, 0
        self.database = Database("copy", template=source.name)
        self.name = name = self.database.name
        with GRANTS:
            self.database.sql(
                f"CREATE USER {name} PASSWORD '{name}'; GRANT ALL ON SCHEMA public TO {name};"
                f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {name};"
                + f"GRANT SET ON PARAMETER session_replication_role TO {name}" * is_privileged
            )
        own = {"topics": f"{source.name}.all", "connection.username": name, "connection.password": name}
        self.config = self.database.replica_config(source, []) | own | settings

    def trace(self) -> str:
        return "".join(task.get("trace") or "" for task in self.worker.status(self.name).get("tasks", []))

    def has_round(self, number: int) -> bool:
        return self.database.value("SELECT max(id) FROM round") == number

    def await_round(self, number: int, may_pause: bool) -> None:
        """Waits for the round. If the topic pauses, an operator turns off the foreign keys until then."""
        wait_for("the round", lambda: self.has_round(number) or "is paused" in self.trace(), STALL_SECONDS)
        if self.has_round(number):
            return
        trace = self.trace()
        expect_true(may_pause and re.search("session_replication_role|violates foreign key", trace), trace)
        self.pauses += 1
        self.restart("SET session_replication_role = replica")
        wait_for("the round after the remedy", lambda: self.has_round(number), STALL_SECONDS)
        self.restart("RESET session_replication_role")

    def restart(self, setting: str) -> None:
        self.worker.ok("PUT", f"/connectors/{self.name}/stop")
        self.worker.await_state(self.name, "STOPPED")
        sessions = f"SELECT FROM pg_stat_activity WHERE usename = '{self.name}'"
        wait_for("the sink disconnects", lambda: not self.database.value(f"SELECT EXISTS ({sessions})"))
        self.database.sql(f"ALTER ROLE {self.name} {setting}")
        self.worker.ok("PUT", f"/connectors/{self.name}/resume")
        self.worker.await_state(self.name)


class Pipeline:
    """A source that the guide's config captures into one topic, and copies with and without the privilege."""

    def __init__(self, worker: Worker, setup: str, tables: list[str], settings: Config) -> None:
        self.worker, self.tables, self.round = worker, tables, 0
        self.source = source = Database("family")
        source.sql(f"CREATE TABLE round (id integer PRIMARY KEY); {setup}")
        self.copies = [Copy(source, worker, is_privileged, settings) for is_privileged in (False, True)]
        captured = [table for table in ["round", *tables] if table != "uncaptured"]
        config = {
            "exactly.once.support": "required",
            "ottla.exact.copy": "true",
            "publish.via.partition.root": "true",
            "table.include.list": ",".join(f"public.{table}" for table in captured),
            "transaction.boundary": "connector",
            "transforms": "route",
            "transforms.route.type": "org.apache.kafka.connect.transforms.RegexRouter",
            "transforms.route.regex": r".*\.public\..*",
            "transforms.route.replacement": f"{source.name}.all",
        }
        worker.create(source.name, source.cdc_config(config))
        source.await_streaming()
        for copy in self.copies:
            worker.create(copy.name, copy.config)

    def compare(self, may_pause: bool) -> None:
        """Waits until each copy has all transactions so far, and then requires equal tables and no problem."""
        self.round += 1
        self.source.sql(f"INSERT INTO round VALUES ({self.round})")
        for copy in self.copies:
            copy.await_round(self.round, may_pause)
            for table in self.tables:
                query = f"SELECT t::text FROM {table} t"
                difference = set(self.source.sql(query)) ^ set(copy.database.sql(query))
                label = f"round {self.round}, {table}, {'with' if copy.is_privileged else 'without'} the privilege"
                expect(sorted(difference)[:5], [], f"rows on only one side in {label}")
            expect(copy.trace(), "", "the sink's problems")

    def remove(self) -> None:
        for name in [self.source.name, *(copy.name for copy in self.copies)]:
            self.worker.call("DELETE", f"/connectors/{name}")
        slots = "FROM pg_replication_slots WHERE database = current_database()"
        drop = f"SELECT pg_drop_replication_slot(slot_name) {slots}"
        wait_for("the slot is dropped", lambda: not self.source.sql(drop), STALL_SECONDS)


def run_case(seed: int, worker: Worker) -> list[int]:
    """Returns the number of transactions, and of the pauses without and with the privilege."""
    random = Random(seed)
    family = Family(random, is_ordinary=seed % 3 == 0)
    setup = [family.definition, *(family.insert(table) for table in family.tables for _ in range(8))]
    tables = [table.name for table in family.tables]
    if family.is_ordinary:
        # Only the copy's own actions keep this table equal.
        parent = random.choice(family.tables)
        key, actions = ", ".join(parent.key), "ON DELETE CASCADE ON UPDATE CASCADE"
        setup.append(f"CREATE TABLE uncaptured AS SELECT {key}, row_number() OVER () FROM {parent.name}")
        setup.append(f"ALTER TABLE uncaptured ADD FOREIGN KEY ({key}) REFERENCES {parent.name} {actions}")
        setup.append("ALTER TABLE uncaptured REPLICA IDENTITY FULL")
        tables.append("uncaptured")
    settings = {
        "batch.size": random.choice(["2", "500"]),
        "ottla.cascade.tables": "uncaptured",
        "consumer.override.max.poll.records": random.choice(["7", "2000", "2000"]),
    }
    pipeline, committed = Pipeline(worker, ";\n".join(setup), tables, settings), 0
    try:
        with pipeline.source.connect() as session, (WORK / f"cascades-{seed}.sql").open("w") as script:
            print(";\n".join(setup), file=script)
            session.execute("SET enable_seqscan = off; SET enable_bitmapscan = off; SET jit = off")
            for number in range(ROUNDS):
                refill = "; ".join(family.insert(table) for table in family.tables for _ in range(3))
                for sql in [refill, *(family.transaction() for _ in range(TRANSACTIONS_PER_ROUND))]:
                    try:
                        session.execute(sql, prepare=False)
                    except psycopg.IntegrityError:
                        continue
                    committed += 1
                    print(f"; -- round {number + 1}\n{sql}", file=script)
                pipeline.compare(may_pause=not family.is_ordinary)
    finally:
        pipeline.remove()
    return [committed, *(copy.pauses for copy in pipeline.copies)]


def new_worker() -> Worker:
    sessions = {"session.timeout.ms": "20000", "consumer.session.timeout.ms": "20000"}
    return Worker(group_settings(sessions | {"consumer.metadata.max.age.ms": "1000"}))


def actions_keep_generated_copies_equal() -> None:
    """copies with active referential actions equal their source, or pause until they are turned off"""

    def run(seed: int) -> list[int] | None:
        try:
            return run_case(seed, worker)
        except Failed as error:
            print(f"     SEEDS={seed}: {str(error)[:900]}", flush=True)
            return None

    seeds = chosen_seeds("0-11")
    with new_worker() as worker, ThreadPoolExecutor(6) as pool:
        results = dict(zip(seeds, pool.map(run, seeds), strict=True))
    expect([seed for seed, result in results.items() if not result], [], "seeds to replay with SEEDS")
    committed, without, privileged = map(sum, zip(*filter(None, results.values()), strict=True))
    print(f"     {committed} transactions paused {without} times, and {privileged} with the privilege", flush=True)
    expect(privileged, 0, "pauses with the privilege")


def actions_of_bulk_statements_keep_copies_equal() -> None:
    """bulk cascades need no privilege, and one that would lose rows pauses before it commits"""
    actions = "ON DELETE CASCADE ON UPDATE CASCADE"
    setup = f"""
        CREATE TABLE doc (id integer PRIMARY KEY);
        CREATE TABLE sec (doc integer REFERENCES doc {actions}, id integer, PRIMARY KEY (doc, id));
        CREATE TABLE par (id integer PRIMARY KEY, doc integer, sec integer,
                          FOREIGN KEY (doc, sec) REFERENCES sec {actions});
        CREATE TABLE word (id integer PRIMARY KEY, par integer REFERENCES par {actions});
        CREATE INDEX ON par (doc, sec); CREATE INDEX ON word (par);
        INSERT INTO doc SELECT generate_series(1, {BULK_ROWS} + 10); INSERT INTO sec SELECT id, 1 FROM doc;
        INSERT INTO par SELECT id, id, 1 FROM doc WHERE id % 10 = 0; INSERT INTO word SELECT id, id FROM par"""
    with new_worker() as worker:
        pipeline = Pipeline(worker, setup, ["doc", "sec", "par", "word"], {})
        try:
            pipeline.source.sql(f"UPDATE doc SET id = id - 1 WHERE id <= {BULK_ROWS // 2}")
            pipeline.compare(may_pause=False)
            pipeline.source.sql(f"DELETE FROM doc WHERE id < {BULK_ROWS // 2}")
            pipeline.compare(may_pause=False)
            kept = f"UPDATE par SET doc = {BULK_ROWS + 10} WHERE id = {BULK_ROWS}"
            # More records than the sink holds separate the cascade from the update that contradicts it.
            filler = f"INSERT INTO doc SELECT generate_series(-{3 * BULK_ROWS}, -2)"
            pipeline.source.sql(f"WITH kept AS ({kept}), filler AS ({filler}) DELETE FROM doc WHERE id = {BULK_ROWS}")
            pipeline.compare(may_pause=True)
            expect([copy.pauses for copy in pipeline.copies], [1, 1], "pauses")
        finally:
            pipeline.remove()


def actions_keep_the_rows_that_the_source_keeps() -> None:
    """a copy runs no action for a change whose foreign keys the source had disabled or dropped"""
    actions = "ON DELETE CASCADE ON UPDATE CASCADE"
    setup = f"""
        CREATE TABLE cust (id integer PRIMARY KEY);
        CREATE TABLE ord (id integer PRIMARY KEY, cust integer REFERENCES cust {actions});
        CREATE TABLE item (id integer PRIMARY KEY, ord integer REFERENCES ord ON DELETE SET NULL);
        INSERT INTO cust VALUES (1), (2); INSERT INTO ord VALUES (1, 1), (2, 2); INSERT INTO item VALUES (1, 1), (2, 2)"""
    disabled, reload = "SET LOCAL session_replication_role = replica", "INSERT INTO cust VALUES (1), (2)"
    rounds = [
        [f"{disabled}; DELETE FROM cust; {reload}"],
        [f"{disabled}; DELETE FROM cust; DELETE FROM ord; {reload}; INSERT INTO ord VALUES (1, 1), (2, 2)"],
        [f"{disabled}; UPDATE cust SET id = id + 2; {reload}"],
        [
            "ALTER TABLE ord DROP CONSTRAINT ord_cust_fkey",
            "DELETE FROM cust",
            reload,
            f"ALTER TABLE ord ADD FOREIGN KEY (cust) REFERENCES cust {actions}",
        ],
    ]
    with new_worker() as worker:
        pipeline = Pipeline(worker, setup, ["cust", "ord", "item"], {})
        try:
            for transactions in rounds:
                for sql in transactions:
                    pipeline.source.sql(sql)
                pipeline.compare(may_pause=True)
            # Only the last round commits rows without their parents.
            expect([copy.pauses for copy in pipeline.copies], [len(rounds), 1], "pauses")
        finally:
            pipeline.remove()


def pauses_at_migration(pipeline: Pipeline, number: int) -> bool:
    """Causes a repair of `ord` under writes. Returns whether the copy without the privilege then asks for it."""
    source, (unprivileged, privileged) = pipeline.source, pipeline.copies
    # The sinks do not own their tables.
    for copy in pipeline.copies:
        copy.database.sql(f"ALTER TABLE ord ADD made{number} timestamptz")
    with source.connect() as session:

        def write_until_repaired() -> bool:
            order = "INSERT INTO ord (cust) VALUES (2); INSERT INTO item VALUES (currval('ord_id_seq'))"
            for _ in range(20):
                session.execute(order, prepare=False)
            return not privileged.database.value(f"SELECT EXISTS (SELECT FROM ord WHERE made{number} IS NULL)")

        session.execute(f"ALTER TABLE ord ADD made{number} timestamptz DEFAULT now()")
        wait_for("the repair", write_until_repaired, STALL_SECONDS)
        session.execute(f"INSERT INTO round VALUES (-{number})")

    def has_advice() -> bool:
        return "GRANT SET ON PARAMETER" in unprivileged.trace()

    has_caught_up = f"SELECT EXISTS (SELECT FROM round WHERE id = -{number})"
    wait_for("the copy or advice", lambda: unprivileged.database.value(has_caught_up) or has_advice(), STALL_SECONDS)
    return has_advice()


def a_migration_under_writes_keeps_copies_equal() -> None:
    """children may overtake a table in repair, and one delete may reach a row by two actions"""
    cascade = "ON DELETE CASCADE ON UPDATE CASCADE"
    setup = f"""
        CREATE TABLE cust (id integer PRIMARY KEY, email integer UNIQUE);
        CREATE TABLE ord (id serial PRIMARY KEY, cust integer REFERENCES cust {cascade});
        CREATE TABLE item (ord integer PRIMARY KEY REFERENCES ord {cascade});
        CREATE TABLE cmt (id integer PRIMARY KEY, ord integer REFERENCES ord {cascade},
                          author integer REFERENCES cust ON DELETE SET NULL ON UPDATE CASCADE);
        CREATE INDEX ON ord (cust); CREATE INDEX ON cmt (ord);
        INSERT INTO cust VALUES (1, 1), (2, 2), (3, 3);
        INSERT INTO ord (cust) SELECT least(n, 3) FROM generate_series(1, {BULK_ROWS}) n;
        INSERT INTO cmt SELECT id, id, cust FROM ord;
        INSERT INTO ord (cust) SELECT 2 FROM generate_series(1, {BULK_ROWS})"""
    with new_worker() as worker:
        pipeline = Pipeline(worker, setup, ["cust", "ord", "item", "cmt"], {"errors.tolerance": "all"})
        source, unprivileged = pipeline.source, pipeline.copies[0]
        try:
            source.sql("DELETE FROM cust WHERE id = 1; INSERT INTO cust VALUES (9, 1)")
            source.sql("DELETE FROM cust WHERE id = 3")
            pipeline.compare(may_pause=False)
            # A short snapshot can end before the stream has delivered any write, so one migration may not do.
            expect_true(any(pauses_at_migration(pipeline, number) for number in range(1, 6)), "no child came first")
            unprivileged.database.sql(f"GRANT SET ON PARAMETER session_replication_role TO {unprivileged.name}")
            source.sql("INSERT INTO round VALUES (0)")
            has_caught_up = "SELECT EXISTS (SELECT FROM round WHERE id = 0)"
            for copy in pipeline.copies:
                wait_for("the copy", lambda c=copy: c.database.value(has_caught_up) and not c.trace(), STALL_SECONDS)
            pipeline.compare(may_pause=False)
        finally:
            pipeline.remove()
