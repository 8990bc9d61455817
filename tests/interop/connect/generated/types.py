"""The column types of generated schemas: every type that change data capture supports, with values."""

from dataclasses import dataclass
from random import Random

# Both databases have these objects.
SETUP = """
    CREATE EXTENSION hstore; CREATE EXTENSION citext; CREATE EXTENSION ltree; CREATE EXTENSION isn;
    CREATE TYPE mood AS ENUM ('sad', 'ok', 'it''s, "fine"');
    CREATE DOMAIN price AS numeric(8, 2) CHECK (VALUE > -1000);
"""


@dataclass(frozen=True)
class Type:
    """`values` are texts for the type's parser."""

    sql: str
    values: tuple[str, ...]
    # Makes a column `{}` comparable, also if the sink has chosen its type.
    normal: str = ""
    # An expression for a value that is stored out of line. `{}` is a number.
    large: str = ""
    # Values that some handling modes cannot represent.
    rare: tuple[str, ...] = ()
    # A type that holds more.
    wider: str = ""

    def comparable(self, column: str) -> str:
        return (self.normal or f"{{}}::text::{self.sql}").replace("{}", column) + "::text"

    def literal(self, random: Random, rare: bool = False) -> str:
        text = random.choice(self.values + self.rare * rare)
        return "'" + text.replace("'", "''") + f"'::{self.sql}"

    def array(self) -> Type:
        quoted = ['"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"' for text in self.values]
        element, filler = self.comparable("e"), self.literal(Random(0))
        return Type(
            f"{self.sql}[]",
            ("{}", f"{{{','.join(quoted)}}}", f"{{NULL,{quoted[0]}}}"),
            f"(SELECT ARRAY(SELECT {element} FROM unnest({{}}) e) WHERE {{}} IS NOT NULL)",
            f"array_fill({filler}, ARRAY[2100 / pg_column_size({filler}) + {{}}])",
            (f"{{{{{quoted[0]}}},{{NULL}}}}", f"[0:0]={{{quoted[0]}}}"),
        )


TEXTS = ("", "plain", "Grüße 😀", 'it\'s "a" \\ {b,c}\n', "NULL", " padded ")
LARGE_TEXT = "repeat(md5('{}'), 100)"
FLOATS = ("0", "-0", "1.5", "-2.25e30", "1e-37", "0.1", "NaN", "Infinity", "-Infinity")
JSONS = ("{}", "null", '{"b": 1.50, "a": [true, null, "ü\\n"]}', '"text"', "12345678901234567890.5")
TIMES = ("00:00:00", "13:14:15.123456", "23:59:59.999")
STAMPS = ("2024-02-29 13:14:15.123456", "1969-12-31 23:59:59.999999", "0044-03-15 12:00 BC", "12000-01-01")
INFINITIES = ("infinity", "-infinity")
UUIDS = ("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "00000000-0000-0000-0000-000000000000")

SCALARS = [
    Type("boolean", ("t", "f")),
    Type("smallint", ("0", "-32768", "32767"), wider="integer"),
    Type("integer", ("0", "-2147483648", "7"), wider="bigint"),
    Type("bigint", ("0", "-9223372036854775808", "9007199254740993")),
    Type("oid", ("0", "4000000000")),
    Type("real", FLOATS),
    Type("double precision", (*FLOATS, "1.7976931348623157e308", "0.30000000000000004")),
    Type("numeric", ("0", "12345.678900", "-1e-30", "1e40"), "trim_scale({}::numeric)", rare=("NaN", "Infinity")),
    Type("numeric(10,2)", ("0", "-1234.56", "99999999.99"), rare=("NaN",), wider="numeric(14,4)"),
    Type("numeric(30)", ("0", "-123456789012345678901234567890")),
    Type("price", ("0", "19.99")),
    Type("money", ("0", "-0.05", "1234567.89"), "{}::numeric::numeric(20,2)"),
    Type("text", TEXTS, large=LARGE_TEXT),
    Type("varchar(30)", TEXTS, wider="text"),
    Type("char(5)", ("", "ab", "äbcde")),
    Type("name", ("", "a name")),
    Type('"char"', ("a", "Z")),
    Type("citext", ("MiXed", ""), large=LARGE_TEXT),
    Type("bytea", ("", "\\x00ff10", "\\x5c78"), large=f"{LARGE_TEXT}::bytea"),
    Type("bit(1)", ("0", "1"), "{}::int"),
    Type("bit(10)", ("0000000000", "0010000011", "1111111111")),
    Type("varbit", ("", "1", "101000001"), large="repeat('10', 12000 + {})::varbit", rare=("0", "001")),
    Type("varbit(12)", ("101000001111",), rare=("101", "001")),
    Type("date", ("2024-02-29", "1970-01-01", "0044-03-15 BC", "12000-01-01", *INFINITIES)),
    Type("time", (*TIMES, "24:00:00")),
    Type("time(3)", TIMES, wider="time"),
    Type("timetz", ("00:30:00+02", "13:14:15.123456-09:30"), "({} AT TIME ZONE 'UTC')"),
    Type("timestamp", STAMPS + INFINITIES),
    Type("timestamp(0)", STAMPS + INFINITIES, wider="timestamp"),
    Type("timestamptz", (*STAMPS, *INFINITIES, "2024-10-27 02:30+02")),
    Type("interval", ("0", "-1 day -00:00:01.5", "1 year 2 months 3 days 04:05:06.789"), "extract(epoch FROM {})"),
    Type("uuid", UUIDS),
    Type("json", JSONS, "{}::jsonb", f"to_json({LARGE_TEXT})"),
    Type("jsonb", JSONS, large=f"to_jsonb({LARGE_TEXT})"),
    Type("xml", ("<a b='c'>ü</a>", "text"), large=f"xmlelement(name a, {LARGE_TEXT})"),
    Type("mood", ("sad", "ok", 'it\'s, "fine"'), "{}"),
    Type("inet", ("192.0.2.1/24", "2001:db8::1")),
    Type("cidr", ("192.0.2.0/24",)),
    Type("macaddr", ("08:00:2b:01:02:03",)),
    Type("macaddr8", ("08:00:2b:01:02:03:04:05",)),
    Type("isbn", ("978-0-393-04002-9",)),
    Type("int4range", ("[1,10)", "empty", "(,)")),
    Type("int8range", ("[1,9007199254740993]",)),
    Type("numrange", ("[1.5,2.50]",)),
    Type("daterange", ("[2024-01-01,infinity)",)),
    Type("tsrange", ("[2024-01-01 10:00,2024-01-02 11:00)",)),
    Type("tstzrange", ("[2024-01-01 10:00+02,)",)),
    Type("hstore", ("", 'a=>1, b=>NULL, "c\\"d"=>"e,f"'), "to_jsonb({})", f"hstore('k', {LARGE_TEXT})"),
    Type("ltree", ("top.middle.leaf", "")),
    Type(
        "tsvector",
        ("", "a:1A 'b c':2"),
        large="(SELECT array_to_tsvector(array_agg(md5(n || '{}'))) FROM generate_series(1, 99) n)",
    ),
    Type("point", ("(1.5,-2)", "(1e300,0)")),
    Type("line", ("{1,-1,0}",)),
    Type("lseg", ("[(0,0),(1,1.5)]",)),
    Type("path", ("[(0,0),(1,1)]", "((0,0),(1,1),(2,0))")),
    Type("polygon", ("((0,0),(1,1),(2,0))",)),
    Type("circle", ("<(1,2),3>",)),
]
# Its arrays have another delimiter, and are not supported.
BOX = Type("box", ("(1,1),(0,0)",))
TYPES = [*SCALARS, BOX, *(scalar.array() for scalar in SCALARS)]

LARGE_VECTOR = "array_fill({}.5, ARRAY[1536])"
VECTORS = [
    Type(name, (f"[{','.join(['0.25', '-3'] * 768)}]",), "translate({}::text, '[]{ }', '')", f"{LARGE_VECTOR}::{name}")
    for name in ("vector(1536)", "halfvec(1536)")
] + [Type("sparsevec", ("{1:1.5,3:2}/5",))]
