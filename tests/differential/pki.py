"""Issues X.509 certificates. It writes the DER itself, because libraries refuse to issue invalid ones."""

import base64
import hashlib
import ipaddress
from dataclasses import dataclass

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey
TRUE, NULL = b"\x01\x01\xff", b"\x05\x00"
UTF8, PRINTABLE, T61, IA5, GENERAL, UNIVERSAL, BMP = 12, 19, 20, 22, 27, 28, 30
_CODECS = {T61: "latin-1", UNIVERSAL: "utf-32-be", BMP: "utf-16-be"}
_ATTRIBUTES = {"CN": "2.5.4.3", "O": "2.5.4.10", "OU": "2.5.4.11", "E": "1.2.840.113549.1.9.1"}
_ECDSA = {"SHA1": "1", "SHA256": "3.2", "SHA384": "3.3", "SHA512": "3.4"}
_SHA2 = {"SHA256": 1, "SHA384": 2, "SHA512": 3}
_RSA = {"MD5": 4, "SHA1": 5, "SHA256": 11, "SHA384": 12, "SHA512": 13}


def tlv(tag: int, *parts: bytes) -> bytes:
    body = b"".join(parts)
    size = len(body).to_bytes((len(body).bit_length() + 7) // 8 or 1)
    return bytes([tag]) + (size if len(body) < 128 else bytes([128 + len(size)]) + size) + body


def sequence(*parts: bytes) -> bytes:
    return tlv(0x30, *parts)


def integer(value: int, tag: int = 2) -> bytes:
    return tlv(tag, value.to_bytes(value.bit_length() // 8 + 1, signed=True))


def oid(dotted: str) -> bytes:
    first, second, *rest = map(int, dotted.split("."))
    body = b""
    for arc in (first * 40 + second, *rest):
        shifts = reversed(range(7, arc.bit_length(), 7))
        body += bytes([*(arc >> shift & 127 | 128 for shift in shifts), arc & 127])
    return tlv(6, body)


def bits(*positions: int) -> bytes:
    return tlv(3, bytes([7 - max(positions), sum(128 >> position for position in positions)]))


def name(text: str, tag: int = UTF8) -> bytes:
    """Encodes `O=Shop/OU=a&CN=b`. The most general part comes first, and `&` joins the values of one part."""

    def attribute(pair: str) -> bytes:
        key, value = pair.split("=", 1)
        encoded = tlv(IA5 if key == "E" else tag, value.encode(_CODECS.get(tag, "utf-8")))
        return sequence(oid(_ATTRIBUTES.get(key, key)), encoded)

    return sequence(*(tlv(0x31, *map(attribute, part.split("&"))) for part in text.split("/") if part))


def general_name(text: str) -> bytes:
    """Encodes `DNS:host`, `email:…`, `URI:…`, `IP:…`, `dirName:…` or `UPN:…`."""
    kind, value = text.split(":", 1)
    if kind == "IP":
        address = ipaddress.ip_interface(value)
        return tlv(0x87, address.packed, address.netmask.packed if "/" in value else b"")
    if kind == "dirName":
        return tlv(0xA4, name(value))
    if kind == "UPN":
        return tlv(0xA0, oid("1.3.6.1.4.1.311.20.2.3"), tlv(0xA0, tlv(UTF8, value.encode())))
    return tlv({"email": 0x81, "DNS": 0x82, "URI": 0x86}[kind], value.encode())


def extension(dotted: str, value: bytes, critical: bool = True) -> bytes:
    return sequence(oid(dotted), TRUE if critical else b"", tlv(4, value))


def alternative_names(*names: str, critical: bool = False) -> bytes:
    return extension("2.5.29.17", sequence(*map(general_name, names)), critical)


CA = extension("2.5.29.19", sequence(TRUE))


def ec_key(seed: str, curve: type[ec.EllipticCurve] = ec.SECP256R1) -> Key:
    """Equal seeds give equal keys, so that recorded certificates change only with their case."""
    return ec.derive_private_key(int.from_bytes(hashlib.sha1(seed.encode()).digest()), curve())


def pem(label: str, der: bytes) -> str:
    return f"-----BEGIN {label}-----\n{base64.encodebytes(der).decode()}-----END {label}-----\n"


@dataclass
class Certificate:
    der: bytes
    subject: bytes
    key: Key
    issuer: Certificate | None

    def path(self) -> list[Certificate]:
        """This certificate and its issuers, up to the root."""
        return [self, *(self.issuer.path() if self.issuer else [])]

    def pkcs8(self) -> bytes:
        return self.key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())


def bundle(certificates: list[Certificate]) -> str:
    return "".join(pem("CERTIFICATE", one.der) for one in certificates)


def identity(chain: list[Certificate]) -> str:
    return pem("PRIVATE KEY", chain[0].pkcs8()) + bundle(chain)


@dataclass
class Pss:
    """The parameters of an RSA-PSS signature. `null` is written as the parameters of each hash."""

    salt: int
    stated_salt: int | None = None
    mask_digest: str | None = None
    null: bytes = NULL


def _scheme(key: Key, digest: str, pss: Pss | None) -> tuple[bytes, tuple[object, ...]]:
    """The contents of the algorithm identifier, and the arguments of `key.sign`."""
    function = getattr(hashes, digest)()
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return oid(f"1.2.840.10045.4.{_ECDSA[digest]}"), (ec.ECDSA(function, deterministic_signing=True),)
    if not isinstance(key, rsa.RSAPrivateKey):
        return oid("1.3.101.112" if isinstance(key, ed25519.Ed25519PrivateKey) else "1.3.101.113"), ()
    if pss is None:
        return oid(f"1.2.840.113549.1.1.{_RSA[digest]}") + NULL, (padding.PKCS1v15(), function)
    mask_digest = pss.mask_digest or digest
    own, masking = (sequence(oid(f"2.16.840.1.101.3.4.2.{_SHA2[one]}"), pss.null) for one in (digest, mask_digest))
    mask = sequence(oid("1.2.840.113549.1.1.8"), masking)
    stated = pss.salt if pss.stated_salt is None else pss.stated_salt
    parameters = sequence(tlv(0xA0, own), tlv(0xA1, mask), b"" if stated == 20 else tlv(0xA2, integer(stated)))
    scheme = padding.PSS(padding.MGF1(getattr(hashes, mask_digest)()), pss.salt)
    return oid("1.2.840.113549.1.1.10") + parameters, (scheme, function)


def issue(
    subject: str | bytes,
    issuer: Certificate | None,
    *extensions: bytes,
    key: Key | None = None,
    version: int = 3,
    serial: int = 1,
    years: tuple[int, int] = (2020, 2120),
    digest: str = "SHA256",
    pss: Pss | None = None,
    parameters: bytes = b"",
    inner_digest: str | None = None,
) -> Certificate:
    """Without an issuer, the certificate is self-signed."""
    subject = name(subject) if isinstance(subject, str) else subject
    key = key or ec_key(subject.hex())
    signer = issuer.key if issuer else key
    algorithm, arguments = _scheme(signer, digest, pss)
    times = [f"{year}0101000000Z".encode() for year in years]
    signed = sequence(
        tlv(0xA0, integer(version - 1)) if version > 1 else b"",
        integer(serial),
        sequence(_scheme(signer, inner_digest or digest, pss)[0], parameters),
        issuer.subject if issuer else subject,
        sequence(*(tlv(0x17, time[2:]) if time < b"2050" else tlv(0x18, time) for time in times)),
        subject,
        key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo),
        tlv(0xA3, sequence(*extensions)) if extensions else b"",
    )
    der = sequence(signed, sequence(algorithm, parameters), tlv(3, b"\0", signer.sign(signed, *arguments)))
    return Certificate(der, subject, key, issuer)
