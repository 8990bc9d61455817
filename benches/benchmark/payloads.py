"""The files from which clients take compressible values. Each is the same in every run, and is written on first use."""

import json
import random
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path

# Together they exceed what one batch of each partition holds, so that no codec finds a whole event twice.
EVENTS = 32_768
STATES = ("created", "paid", "packed", "shipped", "delivered", "returned")


def fragments(record_bytes: int) -> Iterator[str]:
    """Runs of small JSON objects, truncated to the size, which lz4 compresses about as well as application data."""
    generator = random.Random(0)
    words = [generator.randbytes(4).hex() for _ in range(200)]

    def event() -> str:
        identifier, amount = generator.randbytes(8).hex(), generator.randrange(100_000)
        return json.dumps({"id": identifier, "customer": generator.choice(words), "amount": amount, "state": "shipped"})

    for _ in range(4096):
        yield "".join(event() for _ in range(record_bytes // 64 + 1))[:record_bytes]


def events(record_bytes: int, count: int = EVENTS) -> Iterator[str]:
    """JSON objects without white space between their members, each of exactly that size."""
    generator = random.Random(0)
    words = ["".join(generator.choices("etaoinshrdlu", k=generator.randint(3, 9))) for _ in range(200)]
    for index in range(count):
        event = {
            "id": generator.randbytes(8).hex(),
            "timestamp": 1_800_000_000_000 + 7 * index,
            "type": "order",
            "state": generator.choice(STATES),
            "customer": {"id": generator.randrange(100_000), "city": generator.choice(words)},
            "amount": generator.randrange(100_000),
            "currency": "EUR",
            "note": "",
        }
        start = json.dumps(event, separators=(",", ":")).removesuffix('"}')
        length = record_bytes - len(start) - 2
        assert length >= 0, "the record is too small for an event"
        yield start + " ".join(generator.choices(words, k=length // 4 + 1))[:length] + '"}'


@dataclass(frozen=True)
class Payloads:
    """Each file has one value per line."""

    directory: Path

    def file(self, name: str, lines: Callable[[], Iterable[str]]) -> Path:
        path = self.directory / name
        if not path.exists():
            # A full disk must not leave a short file for the next measurement.
            partial = path.with_suffix(".part")
            with partial.open("w") as file:
                file.writelines(f"{line}\n" for line in lines())
            partial.replace(path)
        return path

    def fragments(self, record_bytes: int) -> Path:
        return self.file(f"fragments-{record_bytes}", lambda: fragments(record_bytes))

    def events(self, record_bytes: int) -> Path:
        return self.file(f"events-{record_bytes}", lambda: events(record_bytes))

    def command_input(self, record_bytes: int, records: int, as_records: bool) -> Path:
        """With `as_records`, each event is quoted as in an export of `ottla consume --records`. The caller deletes it."""
        lines = self.events(record_bytes).read_text().splitlines()
        if as_records:
            lines = [json.dumps({"value": line}) for line in lines]
        return self.file(f"input-{record_bytes}-{records}-{as_records}", lambda: islice(cycle(lines), records))
