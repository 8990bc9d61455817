"""Which TLS clients are admitted, and as which principal. A delegation token's owner reveals the principal.

Each store and each mapping rule has its own listener, so all of them need only one start of Kafka.
"""

import socket
import ssl
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from brokers import HOST, Profile
from chains import chains
from pki import CA, Certificate, alternative_names, bundle, identity, issue
from session import CLOSED, Connection, Session, case, succeeded
from waiting import TIMEOUT_S

COMBINATIONS = 100
# OpenSSL does not load a few malformed certificates. The unit tests check those against Java's verdicts.
UNSENDABLE, UNSENDABLE_MAX_SHARE = "not sent", 0.1
PASSWORD, KEY_PASSWORD = "store-password", "key-password"
COMPANY, CLIENTS, FOREIGN = (issue(f"CN={name}", None, CA) for name in ("company", "clients", "foreign"))
SERVERS = issue("CN=servers", COMPANY, CA)
SERVER = issue("CN=broker", SERVERS, alternative_names(f"IP:{HOST}"))

# Each is both the key store and the trust store of a listener.
STORE_FILES = [
    *(f"{name}.{kind}" for name in ("key", "clients", "company", "password") for kind in ("p12", "jks")),
    "ber.p12",
    "newline.p12",
]
RULES = [
    r"RULE:^CN=([\w-.]+).*$/$1/,DEFAULT",
    r"RULE:^CN=(\w+)$/$1/U",
    r"RULE:^CN=(\p{Alnum}+).*$/$1/L,DEFAULT",
    r"RULE:^CN=(\p{L}+)$/$1/,DEFAULT",
    r"RULE:^CN=\Qapp-1.eu\E,O=(.*)$/$1/,DEFAULT",
    r"RULE:^CN=[\s]*([a-z]+)$/$1/,DEFAULT",
    r"RULE:^CN=(\S+)\s(\d+)$/$2@$1/,DEFAULT",
    r"RULE:(?i)^cn=(j\u00f6rg|ADMIN)$/$1/,DEFAULT",
    r"RULE:^CN=(?<user>[a-z&&[^s]]+)$/${user}/,DEFAULT",
    r"RULE:^CN=(.*?),O=(.*)$/$2\/$1/L, RULE:^CN=(.+)$/$1/",
    r"RULE:CN=(.*?)/x$1/,DEFAULT",
    r"RULE:(.*)/<$1>/,DEFAULT",
]
SUBJECTS = [
    *("O=Shop/CN=app-1.eu", "O=Shop/CN=app-1xeu", "CN=admin", "CN=sadmin", "CN=J\u00f6rg", "CN=J\u00d6RG"),
    *("CN=app 12", "CN=app\u00a012", "CN=app \u0661", "CN=a\u2028b", "O=Shop"),
]


def settings(listeners: dict[str, dict[str, str]]) -> dict[str, str]:
    """TLS listeners that require a certificate, each with its own `ssl.*` keys."""
    addresses = (f"{name.upper()}://{HOST}:{{ports[{name}]}}" for name in listeners)
    protocols = (f"{name.upper()}:SSL" for name in listeners)
    return {
        "listeners": ",".join([f"PLAINTEXT://{HOST}:{{port}}", *addresses]),
        "listener.security.protocol.map": ",".join(["PLAINTEXT:PLAINTEXT", "CONTROLLER:PLAINTEXT", *protocols]),
        "num.network.threads": "1",
        "connection.failed.authentication.delay.ms": "0",
        "delegation.token.secret.key": "differential",
        "ssl.client.auth": "required",
        **{f"listener.name.{name}.ssl.{key}": value for name, own in listeners.items() for key, value in own.items()},
    }


def pem_listener(rules: str = "DEFAULT") -> dict[str, str]:
    return {
        "keystore.type": "PEM",
        "keystore.location": "{files}/server.pem",
        "truststore.type": "PEM",
        "truststore.location": "{files}/trusted.pem",
        "principal.mapping.rules": rules.replace("{", "{{").replace("}", "}}"),
    }


def store_listener(file: str) -> dict[str, str]:
    store = {"type": "JKS" if file.endswith("jks") else "PKCS12", "location": f"{{files}}/{file}", "password": PASSWORD}
    own = {f"{role}.{key}": value for role in ("keystore", "truststore") for key, value in store.items()}
    return own | ({"key.password": KEY_PASSWORD} if file.startswith("password") else {})


def write_pem(directory: Path, trusted: list[Certificate]) -> None:
    (directory / "server.pem").write_text(identity(SERVER.path()))
    (directory / "trusted.pem").write_text(bundle(trusted))


def write_roots(directory: Path) -> None:
    roots = {one.der: one for chain in chains(COMBINATIONS).values() for one in chain.trusted}
    write_pem(directory, list(roots.values()))


def write_stores(directory: Path) -> None:
    write_pem(directory, [CLIENTS])
    (directory / "server.key").write_bytes(SERVER.pkcs8())
    (directory / "chain.pem").write_text(bundle(SERVER.path()))
    writer = Path(__file__).parents[1] / "TlsStores.java"
    subprocess.run(["java", "-XX:TieredStopAtLevel=1", writer, PASSWORD, KEY_PASSWORD], cwd=directory, check=True)
    der = (directory / "clients.p12").read_bytes()
    (directory / "ber.p12").write_bytes(b"\x30\x80" + der[4:] + b"\0\0")
    (directory / "newline.p12").write_bytes(der + b"\n")


CERTIFICATES = Profile("certificates", settings({"tls": pem_listener()}), write_files=write_roots)
STORES_AND_RULES = Profile(
    "stores and rules",
    settings(
        {f"store{index}": store_listener(file) for index, file in enumerate(STORE_FILES)}
        | {f"rules{index}": pem_listener(rules) for index, rules in enumerate(RULES)}
    ),
    write_files=write_stores,
)


def log_in(s: Session, listener: str, chain: list[Certificate], version: ssl.TLSVersion) -> str:
    """The principal of a client with this chain, or "rejected"."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.maximum_version = version
    # Lets OpenSSL send weak certificates.
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_verify_locations(cadata=COMPANY.der)
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(identity(chain).encode())
        try:
            context.load_cert_chain(file.name)
        except ssl.SSLError:
            return UNSENDABLE
    connection = Connection(s.broker.ports[listener], "differential", HOST)
    with socket.create_connection((HOST, connection.port), TIMEOUT_S) as plain:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            connection.socket = context.wrap_socket(plain, server_hostname=HOST)
            token = s.call(s.api, via=connection, owner_principal_type=None, owner_principal_name=None)
        except ssl.SSLCertVerificationError:
            raise
        except (ssl.SSLError, ConnectionError):
            token = CLOSED
        finally:
            connection.close()
    if token == CLOSED:
        return "rejected"
    if not succeeded(token):
        raise RuntimeError(f"cannot create a token: {token}")
    return f"User:{token['principal_name']}"


def check_logins(
    s: Session,
    listener: str,
    setup: str,
    clients: dict[str, list[Certificate]],
    version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3,
) -> None:
    with ThreadPoolExecutor(12) as pool:
        results = list(pool.map(lambda chain: log_in(s, listener, chain, version), clients.values()))
    for label, result in zip(clients, results, strict=True):
        s.record(f"{label}, {setup}", {"login": result})
    # In both situations the brokers would agree without proving anything.
    if not any(result.startswith("User:") for result in results):
        raise RuntimeError(f"no client is admitted with {setup}")
    if results.count(UNSENDABLE) > UNSENDABLE_MAX_SHARE * len(results):
        raise RuntimeError(f"OpenSSL cannot load {results.count(UNSENDABLE)} of the certificates")


@case("CreateDelegationToken", profile=CERTIFICATES, once=True)
def tls_certificates(s: Session) -> None:
    clients = {label: chain.sent for label, chain in chains(COMBINATIONS).items()}
    check_logins(s, "tls", "TLS 1.3", clients)
    # The version affects only how the leaf's key is used.
    leaves = {label: chain for label, chain in clients.items() if "leaf" in label}
    check_logins(s, "tls", "TLS 1.2", leaves, ssl.TLSVersion.TLSv1_2)


@case("CreateDelegationToken", profile=STORES_AND_RULES, once=True)
def tls_stores(s: Session) -> None:
    issuers = {"clients": CLIENTS, "company": COMPANY, "servers": SERVERS, "foreign": FOREIGN, "broker": SERVER}
    clients = {f"signed by {label}": issue("CN=admin", issuer).path() for label, issuer in issuers.items()}
    for index, file in enumerate(STORE_FILES):
        check_logins(s, f"store{index}", file, clients | {"the broker's own": SERVER.path()})


@case("CreateDelegationToken", profile=STORES_AND_RULES, once=True)
def tls_mapping_rules(s: Session) -> None:
    clients = {ascii(subject): [issue(subject, CLIENTS)] for subject in SUBJECTS}
    for index, rules in enumerate(RULES):
        check_logins(s, f"rules{index}", rules, clients)
