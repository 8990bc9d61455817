"""Records Java's verdict on each chain, so that the unit tests of the verifier need neither Java nor a node."""

import base64
import hashlib
import json
import subprocess
from pathlib import Path

from chains import HOST_NAME, chains

HERE = Path(__file__).parent
FIXTURE = HERE.parents[1] / "src/core/tls/fixtures/java-verdicts.json"


def write(combinations: int = 20) -> None:
    encoded: dict[str, str] = {}

    def store(der: bytes) -> str:
        key = hashlib.sha256(der).hexdigest()[:8]
        encoded[key] = base64.b64encode(der).decode()
        return key

    cases, requests = [], []
    for label, chain in chains(combinations).items():
        key = store(chain.sent[0].pkcs8())
        sent, trusted = ([store(one.der) for one in part] for part in (chain.sent, chain.trusted))
        cases.append({"name": label, "key": key, "sent": sent, "trusted": trusted})
        requests.append(" ".join(",".join(encoded[one] for one in part) for part in ([key], sent, trusted)))
    java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", HERE / "TlsVerdicts.java", HOST_NAME]
    output = subprocess.check_output(java, input="\n".join(requests), text=True)
    version, *lines = output.splitlines()
    for case, line in zip(cases, lines, strict=True):
        subject, serves = line.split(" ")
        case["client"] = None if subject == "-" else base64.b64decode(subject).decode()
        case["server"] = serves == "true"
    rows = ",\n".join(map(json.dumps, cases))
    FIXTURE.write_text(f'{{"java": "{version}", "cases": [\n{rows}\n], "der": {json.dumps(encoded, indent=0)}}}\n')
