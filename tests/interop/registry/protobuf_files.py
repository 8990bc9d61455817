"""Protobuf files with their declarations in any order, as text and as protoc's descriptors."""

from dataclasses import dataclass, field
from random import Random

from confluent_kafka.schema_registry.confluent import meta_pb2
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
)

KEYS = ["bool", "string", *(f"{kind}{bits}" for kind in ["int", "uint", "sint", "fixed", "sfixed"] for bits in [32, 64])]
SCALARS = [*KEYS, "float", "double", "bytes"]
DECIMAL = ".confluent.type.Decimal"
WELL_KNOWN = {
    ".google.protobuf.Timestamp": "google/protobuf/timestamp.proto",
    ".google.protobuf.Int64Value": "google/protobuf/wrappers.proto",
    ".google.type.Date": "google/type/date.proto",
    ".google.type.TimeOfDay": "google/type/timeofday.proto",
    DECIMAL: "confluent/type/decimal.proto",
}


@dataclass
class Field:
    """`kind` is a keyword or an absolute name. A map has a `key`, and a decimal has a `scale`."""

    name: str
    number: int
    kind: str
    is_enum: bool = False
    label: str = ""
    key: str = ""
    packed: bool | None = None
    scale: int = 0

    def entry(self, label: str) -> Message:
        members = [Field("key", 1, self.key, label=label), Field("value", 2, self.kind, self.is_enum, label)]
        return Message(f"{self.name.title().replace('_', '')}Entry", "", list(members))

    def text(self, scope: str) -> str:
        relative = self.kind.removeprefix(f"{scope}.")
        kind = self.kind if "." in relative else relative
        options = [] if self.packed is None else [f"packed = {str(self.packed).lower()}"]
        if self.scale:
            options.append(f'(confluent.field_meta) = {{params: [{{key: "scale", value: "{self.scale}"}}]}}')
        start = f"map<{self.key}, {kind}>" if self.key else f"{self.label} {kind}"
        return f"{start} {self.name} = {self.number}{f' [{options[0]}]' if options else ''};"

    def describe(self, message: DescriptorProto) -> FieldDescriptorProto:
        proto = message.field.add(name=self.name, number=self.number, label=f"LABEL_{self.label or 'optional'}".upper())
        if self.kind in SCALARS:
            proto.type = FieldDescriptorProto.Type.Value(f"TYPE_{self.kind.upper()}")
        else:
            proto.type, proto.type_name = proto.TYPE_ENUM if self.is_enum else proto.TYPE_MESSAGE, self.kind
        if self.packed is not None:
            proto.options.packed = self.packed
        if self.scale:
            proto.options.Extensions[meta_pb2.field_meta].params["scale"] = str(self.scale)
        return proto


@dataclass
class Oneof:
    name: str
    fields: list[Field]


@dataclass
class Enum:
    name: str
    full_name: str
    values: dict[str, int]


@dataclass
class Message:
    name: str
    full_name: str
    items: list[Field | Oneof | Enum | Message] = field(default_factory=list)

    def types(self) -> list[Enum | Message]:
        """The types that are declared inside it, at any depth."""
        own = [item for item in self.items if isinstance(item, Enum | Message)]
        return own + [inner for item in own if isinstance(item, Message) for inner in item.types()]


@dataclass
class File:
    """`body` stands for the package."""

    name: str
    syntax: str
    body: Message
    imports: list[str]

    def text(self, spells_entries: bool) -> str:
        """With `spells_entries`, maps are written as Java's serializer sends them."""
        package = f"package {self.body.name};" if self.body.name else ""
        imports = "".join(f'import "{path}";' for path in self.imports)
        return f'syntax = "{self.syntax}"; {package} {imports}\n{self.print(self.body, spells_entries)}'

    def print(self, message: Message, spells_entries: bool) -> str:
        lines, scope = [], message.full_name
        for item in message.items:
            if isinstance(item, Message):
                lines.append(f"message {item.name} {{\n{self.print(item, spells_entries)}\n}}")
            elif isinstance(item, Enum):
                lines.append(f"enum {item.name} {{ {' '.join(f'{k} = {v};' for k, v in item.values.items())} }}")
            elif isinstance(item, Oneof):
                lines.append(f"oneof {item.name} {{ {' '.join(member.text(scope) for member in item.fields)} }}")
            elif item.key and spells_entries:
                entry = item.entry("optional" if self.syntax == "proto2" else "")
                lines.append(f"repeated {scope}.{entry.name} {item.name} = {item.number};")
                lines.append(f"message {entry.name} {{ option map_entry = true; {self.print(entry, False)} }}")
            else:
                lines.append(item.text(scope))
        return "\n".join(lines)

    def descriptor(self, counts_entries: bool) -> FileDescriptorProto:
        """Without `counts_entries`, map entries come last, so Python computes the indexes that Java does."""
        body = self.describe(self.body, counts_entries)
        return FileDescriptorProto(
            name=self.name,
            package=self.body.name or None,
            syntax="proto3" if self.syntax == "proto3" else None,
            dependency=self.imports,
            message_type=body.nested_type,
            enum_type=body.enum_type,
        )

    def describe(self, message: Message, counts_entries: bool) -> DescriptorProto:
        proto, optional = DescriptorProto(name=message.name), []
        nested: list[DescriptorProto] = []
        for item in message.items:
            if isinstance(item, Message):
                nested.append(self.describe(item, counts_entries))
            elif isinstance(item, Enum):
                proto.enum_type.add(name=item.name, value=[{"name": k, "number": v} for k, v in item.values.items()])
            elif isinstance(item, Oneof):
                for member in item.fields:
                    member.describe(proto).oneof_index = len(proto.oneof_decl)
                proto.oneof_decl.add(name=item.name)
            elif item.key:
                nested.append(self.describe(item.entry(""), counts_entries))
                nested[-1].options.map_entry = True
                Field(item.name, item.number, f"{message.full_name}.{nested[-1].name}", label="repeated").describe(proto)
            elif item.label == "optional" and self.syntax == "proto3":
                optional.append(item.describe(proto))
            else:
                item.describe(proto)
        for member in optional:
            member.proto3_optional, member.oneof_index = True, len(proto.oneof_decl)
            proto.oneof_decl.add(name=f"_{member.name}")
        proto.nested_type.extend(sorted(nested, key=lambda each: each.options.map_entry and not counts_entries))
        return proto


class Generator:
    """Generates one file. It first declares the types, so that a field may precede its type."""

    def __init__(self, random: Random, name: str, syntax: str, package: str, prefix: str) -> None:
        self.random, self.prefix = random, prefix
        self.file = File(name, syntax, Message(package, f".{package}" if package else ""), [])

    def generate(self, imports: list[File], may_recurse: bool) -> File:
        self.declare(self.file.body, 0)
        self.file.imports = [each.name for each in imports]
        own = self.file.body.types()
        usable = [kind for each in imports for kind in each.body.types()] + [k for k in own if isinstance(k, Enum)]
        messages = [kind for kind in own if isinstance(kind, Message)]
        for message in self.random.sample(messages, len(messages)):
            self.fill(message, usable + [message] * may_recurse)
            usable.append(message)
        self.random.shuffle(self.file.imports)
        return self.file

    def declare(self, parent: Message, depth: int) -> None:
        names = self.random.sample(["Item", "Line", "Paid"], self.random.randint(not depth, [3, 2, 1, 0][depth]))
        for name in [name if depth else self.prefix + name for name in names]:
            parent.items.append(child := Message(name, f"{parent.full_name}.{name}"))
            self.declare(child, depth + 1)
        if self.random.random() < 0.4:
            name, numbers = "Kind" if depth else f"{self.prefix}Kind", [0, *self.random.sample([1, -1, 300], 2)]
            values = {f"{name.upper()}_{letter}": number for letter, number in zip("MZA", numbers, strict=True)}
            parent.items.append(Enum(name, f"{parent.full_name}.{name}", values))
        self.random.shuffle(parent.items)

    def fill(self, message: Message, usable: list[Enum | Message]) -> None:
        random, is_proto2 = self.random, self.file.syntax == "proto2"
        numbers = random.sample([*range(1, 20), 2047, 2048, (1 << 29) - 1], 20)

        def member() -> Field:
            number = numbers.pop()
            made = Field(f"f_{'abcdefghijklmnopqrst'[len(numbers)]}", number, random.choice(SCALARS))
            if (choice := random.random()) < 0.4 and usable:
                kind = random.choice(usable)
                made.kind, made.is_enum = kind.full_name, isinstance(kind, Enum)
            elif choice < 0.55:
                made.kind = random.choice(list(WELL_KNOWN))
                self.need(WELL_KNOWN[made.kind])
            return made

        for index in range(random.randint(0, 6)):
            if (shape := random.choice(["plain", "plain", "optional", "repeated", "map", "oneof"])) == "oneof":
                message.items.append(Oneof(f"choice{index}", [member() for _ in range(random.randint(1, 3))]))
                continue
            message.items.append(made := member())
            if shape == "map":
                made.key = random.choice(KEYS)
                continue
            is_required = made.kind in SCALARS and random.random() < 0.3
            made.label = shape if shape != "plain" else "" if not is_proto2 else "required" if is_required else "optional"
            if shape == "repeated" and (made.is_enum or made.kind in set(SCALARS) - {"string", "bytes"}):
                made.packed = random.choice([None, True, False])
            if made.kind == DECIMAL:
                made.scale = random.randint(1, 9)
                self.need("confluent/meta.proto")
        random.shuffle(message.items)

    def need(self, path: str) -> None:
        if path not in self.file.imports:
            self.file.imports.append(path)
