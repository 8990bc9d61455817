"""The certificate chains on which Ottla is compared with Kafka and Java.

A name that starts with `stricter:` marks a chain that Java accepts and Ottla rejects. See docs/reference/tls.md.
After a change, run `tests/differential/run --write-verdicts`.
"""

import functools
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

import pki
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from pki import (
    CA,
    NULL,
    Certificate,
    alternative_names,
    bits,
    ec_key,
    extension,
    integer,
    issue,
    oid,
    sequence,
    tlv,
)

# The host that a client expects if the chain is a server's. It is never resolved.
HOST_NAME = "app.team.test"
SUBJECT = f"CN={HOST_NAME}"
ROOT = issue("CN=Root CA", None, CA)
PAST, FUTURE = (2001, 2002), (2110, 2120)
SIGNATURE, ENCIPHERMENT, CERTIFICATE_SIGNING = 0, 2, 5
SERVER, CLIENT, EMAIL = (f"1.3.6.1.5.5.7.3.{number}" for number in (1, 2, 4))
ANY_POLICY, POLICY, OTHER_POLICY = "2.5.29.32.0", "1.2.3.4", "1.2.3.5"
NOT_CA = extension("2.5.29.19", sequence())
UNKNOWN = extension("1.2.3.9", NULL)


@dataclass
class Chain:
    sent: list[Certificate]
    trusted: list[Certificate]


# A certificate stands for its path, of which the root is trusted and the rest is sent.
Cases = Iterator[tuple[str, Certificate | Chain]]


def leaf(issuer: Certificate | None, *extensions: bytes, subject: str | bytes = SUBJECT, **rest: Any) -> Certificate:
    return issue(subject, issuer, *extensions, **{"key": ec_key("leaf"), **rest})


def ca(*extensions: bytes, issuer: Certificate = ROOT, mark: bytes = CA, **rest: Any) -> Certificate:
    return issue(f"CN=Level {len(issuer.path())}", issuer, *filter(None, [mark, *extensions]), **rest)


def key_usage(*positions: int, critical: bool = True) -> bytes:
    return extension("2.5.29.15", bits(*positions), critical)


def purposes(*ids: str) -> bytes:
    return extension("2.5.29.37", sequence(*map(oid, ids)))


def path_length(limit: int) -> bytes:
    return extension("2.5.29.19", sequence(pki.TRUE, integer(limit)))


def subtrees(*names: str, tag: int = 0xA0, critical: bool = True, distance: bytes = b"") -> bytes:
    trees = (sequence(pki.general_name(one), distance) for one in names)
    return extension("2.5.29.30", sequence(tlv(tag, *trees)), critical)


def policies(*ids: str, critical: bool = False, qualifiers: bytes = b"") -> bytes:
    return extension("2.5.29.32", sequence(*(sequence(oid(one), qualifiers) for one in ids)), critical)


def policy_limits(require: int | None, inhibit_mapping: int | None = None, critical: bool = True) -> bytes:
    fields = [integer(value, tag) for tag, value in ((0x80, require), (0x81, inhibit_mapping)) if value is not None]
    return extension("2.5.29.36", sequence(*fields), critical)


def mapping(source: str, target: str) -> bytes:
    return extension("2.5.29.33", sequence(sequence(oid(source), oid(target))))


def _roles() -> Cases:
    """Each property in each position of a path."""
    netscape = "2.16.840.1.113730.1.1"
    notice = sequence(sequence(oid("1.3.6.1.5.5.7.2.1"), tlv(pki.IA5, b"https://team.test/cps")))
    for label, one in {
        "digitalSignature": key_usage(SIGNATURE),
        "keyEncipherment": key_usage(ENCIPHERMENT),
        "non-critical keyEncipherment": key_usage(ENCIPHERMENT, critical=False),
        "keyCertSign": key_usage(CERTIFICATE_SIGNING),
        "keyCertSign in the padding": extension("2.5.29.15", tlv(3, b"\x07\x84")),
        "an empty key usage": extension("2.5.29.15", tlv(3, b"\0")),
        "serverAuth": purposes(SERVER),
        "clientAuth": purposes(CLIENT),
        "emailProtection": purposes(EMAIL),
        "anyExtendedKeyUsage": purposes("2.5.29.37.0"),
        "Netscape client type": extension(netscape, bits(0), critical=False),
        "Netscape server type": extension(netscape, bits(1), critical=False),
        "a critical Netscape type": extension(netscape, bits(0, 1, 5)),
        "an unknown critical extension": UNKNOWN,
        "an unknown extension": extension("1.2.3.9", NULL, critical=False),
        "a critical key identifier": extension("2.5.29.14", tlv(4, b"id")),
        "a critical CRL location": extension(
            "2.5.29.31", sequence(sequence(tlv(0xA0, tlv(0xA0, pki.general_name("URI:urn:crl")))))
        ),
        "a critical policy": policies(POLICY, critical=True),
        "a policy with a long number": policies(f"2.25.{2**127}", critical=True),
        "a qualified policy": policies(POLICY, qualifiers=notice),
        "a critical qualified policy": policies(POLICY, critical=True, qualifiers=notice),
        "a malformed policy": extension("2.5.29.32", NULL, critical=False),
        "a required policy": policy_limits(0),
        "a non-critical required policy": policy_limits(0, critical=False),
    }.items():
        yield f"leaf with {label}", leaf(ROOT, one)
        yield f"intermediate with {label}", leaf(ca(one))
        yield f"root with {label}", leaf(issue(f"CN=Root with {label}", None, CA, one))
    for label, years in {"expired": PAST, "future": FUTURE}.items():
        yield f"{label} leaf", leaf(ROOT, years=years)
        yield f"{label} intermediate", leaf(ca(years=years))
        yield f"{label} root", leaf(issue(f"CN={label} root", None, CA, years=years))
    for version in (1, 2, 3):
        yield f"bare version {version} leaf", leaf(ca(), version=version)
        yield f"bare version {version} intermediate", leaf(ca(mark=b"", version=version))
        yield f"bare version {version} root", leaf(issue(f"CN=Version {version}", None, version=version))
    yield "leaf marked as a CA", leaf(ROOT, CA)
    yield "intermediate marked as no CA", leaf(ca(mark=NOT_CA))
    yield "root marked as no CA", leaf(issue("CN=No CA", None, NOT_CA))


def _paths() -> Cases:
    stranger = issue("CN=Foreign CA", None, CA)
    levels = [ROOT]
    for _ in range(7):
        levels.append(ca(issuer=levels[-1]))
    first, second = levels[1:3]
    old = ca(years=PAST)
    for label, sent in {
        "foreign CA": leaf(stranger).path(),
        "self-signed": [leaf(None, CA)],
        "forged root": leaf(issue(ROOT.subject, None, CA, key=stranger.key)).path(),
        "forged leaf": [leaf(replace(first, key=stranger.key)), first],
        "forged leaf, unordered": [leaf(replace(first, key=stranger.key)), stranger, first],
        "forged intermediate, unordered": [leaf(first), stranger, ca(issuer=replace(ROOT, key=stranger.key))],
        "missing intermediate": [leaf(second), second],
        "root included": leaf(second).path(),
        "expired copy of the root": [leaf(ROOT), issue(ROOT.subject, None, CA, years=PAST)],
        "cross-signed root": [leaf(ROOT), issue(ROOT.subject, stranger, CA), stranger],
        "unordered": [leaf(second), first, ROOT, second],
        "unordered with no CA": [leaf(second), ca(mark=NOT_CA), second],
        "unordered with a violated constraint": [leaf(second), ca(subtrees("DNS:ops.test")), second],
        "repeated leaf": [leaf(first), leaf(first), first],
        "expired and renewed intermediate": [leaf(first), old, first],
        "renewed intermediate after the root": [leaf(first), old, ROOT, first],
        "cycle": [leaf(first), issue(first.subject, second, CA), second],
        "5 unordered intermediates": [leaf(levels[5]), *levels[1:6]],
        "6 unordered intermediates": [leaf(levels[6]), *levels[1:7]],
        "10 certificates": [leaf(ROOT), *[ROOT] * 9],
        "11 certificates": [leaf(ROOT), *[ROOT] * 10],
        "35 KB": [leaf(ROOT), *[ca(extension("1.2.3.9", bytes(4700), critical=False))] * 7],
        "malformed extra certificate": [leaf(ROOT), ROOT, ca(CA)],
    }.items():
        yield label, Chain(sent, [ROOT])
    yield "7 intermediates", leaf(levels[7])
    for limit in (0, 1, 2**31 - 1):
        yield f"path length {limit}", leaf(ca(issuer=ca(mark=path_length(limit))))
    last = ca(mark=path_length(0))
    yield "path length 0 above a leaf marked as a CA", leaf(last, CA)
    yield "path length 0 above a new key", leaf(issue(last.subject, last, CA, key=ec_key("new")))
    newest = issue(last.subject, issue(last.subject, last, CA, key=ec_key("new")), CA, key=ec_key("newest"))
    yield "two new keys", leaf(newest)
    yield "two new keys, unordered", Chain([leaf(newest), *reversed(newest.path())], [ROOT])
    renewed = issue(ROOT.subject, ROOT, CA, key=ec_key("new"))
    yield "new key of the root, unordered", Chain([leaf(renewed), stranger, renewed], [ROOT])
    yield "path length 0 in the root", leaf(ca(issuer=issue("CN=Short root", None, path_length(0))))
    for label, tag in {"case and spaces": pki.UTF8, "printable": pki.PRINTABLE, "BMP": pki.BMP}.items():
        yield f"issuer name: {label}", leaf(replace(ROOT, subject=pki.name("CN= ROOT  ca", tag)))
    identifier = extension("2.5.29.14", tlv(4, b"id"), critical=False)
    root = issue("CN=Identified root", None, CA, identifier)
    by_name = tlv(0xA1, tlv(0xA4, root.subject))
    for label, value in {
        "right key": tlv(0x80, b"id"),
        "wrong key": tlv(0x80, b"other"),
        "right serial": by_name + integer(1, 0x82),
        "wrong serial": by_name + integer(2, 0x82),
    }.items():
        authority = extension("2.5.29.35", sequence(value), critical=False)
        yield f"{label} of the root", leaf(root, authority)
        yield f"{label} of the root, unordered", Chain([leaf(root, authority), stranger], [root])
        yield f"{label} of the intermediate", leaf(ca(identifier), authority)
    brief = issue("CN=Brief root", None, version=1, years=(2020, 2100))
    yield "outlives a version 1 root", leaf(brief)
    yield "outlives a version 1 root, unordered", Chain([leaf(brief), stranger], [brief])
    twins = [issue("CN=Twin root", None, CA, key=ec_key(seed)) for seed in "abc"]
    yield "three roots with one name", Chain([leaf(twins[1])], twins)
    *forged, _ = leaf(ca(issuer=ca(issuer=ca(issuer=replace(twins[0], key=stranger.key))))).path()
    yield "many candidate paths", Chain([forged[0], *forged[1:] * 3], twins)
    middle = issue("CN=Trusted intermediate", stranger, CA)
    yield "trusted intermediate", Chain(leaf(middle).path(), [middle])
    user = issue("CN=Trusted user", stranger, version=1)
    yield "stricter: signed by a trusted version 1 leaf", Chain([leaf(user)], [user])
    subject = f"O=Trusted/CN={HOST_NAME}"
    for label, one in {
        "trusted leaf": leaf(stranger, subject=subject),
        "trusted leaf with keyCertSign": leaf(None, CA, key_usage(CERTIFICATE_SIGNING), subject=subject),
        "trusted leaf with an unknown critical extension": leaf(stranger, UNKNOWN, subject=subject),
        "trusted leaf with SHA-1": leaf(stranger, digest="SHA1", subject=subject),
        "stricter: expired trusted leaf": leaf(stranger, years=PAST, subject=subject),
        "stricter: trusted leaf with emailProtection": leaf(stranger, purposes(EMAIL), subject=subject),
    }.items():
        yield label, Chain([one], [one])


def _name_constraints() -> Cases:
    # Each constraint is tried with subjects, which contain `=`, and with alternative names.
    for base, names in {
        "DNS:team.test": [
            *(f"CN={one}" for one in (HOST_NAME, "admin.ops.test", "admin", "Ann Lee", "my_app", "1234", "10.0.0.1")),
            *(f"DNS:{one}" for one in ("APP.team.test", "team.test", "myteam.test", "*.team.test")),
        ],
        "IP:10.0.0.0/8": ["IP:10.1.2.3", "IP:11.1.2.3", "IP:fd00::1", "CN=10.1.2.3", "CN=11.1.2.3", "CN=fd00::1"],
        "email:team.test": ["email:a@TEAM.test", "email:a@eu.team.test", "E=a@team.test", "E=a@ops.test"],
        "email:.team.test": ["email:a@team.test", "email:a@eu.team.test"],
        "email:a@team.test": ["email:a@team.test", "email:ba@team.test"],
        "URI:team.test": ["URI:spiffe://a@team.test:1/b", "URI:spiffe://eu.team.test", "URI:a://team.test@ops.test"],
        "URI:.team.test": ["URI:spiffe://eu.team.test/a", "URI:spiffe://team.test/a", "URI:urn:team.test"],
        "dirName:O=Shop": ["O=Shop/CN=a", "O= SHOP/CN=a", "O=\uff33hop/CN=a", "CN=a/O=Shop", "O=Shop&CN=a"],
        "UPN:team.test": ["UPN:a@team.test", "CN=a"],
    }.items():
        for verb, tag in {"permits": 0xA0, "excludes": 0xA1}.items():
            issuer = ca(subtrees(base, tag=tag))
            for one in names:
                issued = leaf(issuer, subject=one) if "=" in one else leaf(issuer, alternative_names(one))
                yield f"{verb} {base}, has {one}", issued
    only_team = subtrees("DNS:team.test")
    team, admin, inside = ca(only_team), "CN=admin.ops.test", f"DNS:{HOST_NAME}"
    for other in (inside, "email:a@team.test"):
        yield f"foreign common name beside {other}", leaf(team, alternative_names(other), subject=admin)
    yield "foreign common name beside a malformed name", leaf(team, alternative_names(inside, "URI:a"), subject=admin)
    yield "foreign common name in version 1", leaf(team, subject=admin, version=1)
    for tag in (pki.T61, pki.BMP, pki.UNIVERSAL):
        yield f"foreign common name of string type {tag}", leaf(team, subject=pki.name(admin, tag))
    for label, attribute in {
        "foreign common name with a padded OID": tlv(6, b"\x55\x04\x80\x03") + tlv(pki.UTF8, b"admin"),
        "stricter: common name with half a character": oid("2.5.4.3") + tlv(pki.BMP, b"\0a\0"),
    }.items():
        yield label, leaf(team, subject=sequence(tlv(0x31, sequence(attribute))))
    yield "one foreign alternative name", leaf(team, alternative_names(inside, "DNS:ops.test"))
    yield "non-critical constraint", leaf(ca(subtrees("DNS:ops.test", critical=False)))
    yield "second permitted subtree", leaf(ca(subtrees("DNS:ops.test", "DNS:team.test")))
    yield "widened constraint", leaf(ca(subtrees("DNS:test"), issuer=team), subject=admin)
    yield "narrowed constraint", leaf(ca(subtrees(inside), issuer=team))
    for outer, own, other, has in (
        ("DNS:team.test", inside, "DNS:eu.team.test", inside),
        ("IP:10.0.0.0/8", "IP:10.1.0.0/16", "IP:10.2.0.0/16", "IP:10.1.0.1"),
        ("URI:.team.test", "URI:a.team.test", "URI:b.team.test", "URI:spiffe://a.team.test"),
    ):
        for bases in ((own, other), (other, own), (other, outer)):
            issuer = ca(subtrees(*bases), issuer=ca(subtrees(outer)))
            yield f"{outer} split into {' and '.join(bases)}", leaf(issuer, alternative_names(has))
    many = [f"DNS:{number}" for number in range(257)]
    yield "many names and constraints", leaf(ca(subtrees(*many)), alternative_names(*many, inside))
    yield "leading dot", leaf(ca(subtrees("DNS:.team.test")))
    yield "intermediate outside a constraint", leaf(issue("CN=ca.ops.test", team, CA))
    yield "leaf named as its constrained issuer", leaf(issue(admin, ROOT, CA, only_team), subject=admin)
    yield "constraint with a maximum", leaf(ca(subtrees("DNS:team.test", distance=integer(5, 0x81))))
    yield "constraint with a minimum", leaf(ca(subtrees("DNS:team.test", distance=integer(1, 0x80))))
    for base in ("DNS:", "email:", "URI:spiffe://team.test"):
        yield f"invalid constraint {base}", leaf(ca(subtrees(base)))
    yield "network with host bits", leaf(ca(subtrees("IP:10.0.0.1/8")), alternative_names("IP:10.0.0.1"))
    yield "abbreviated address", leaf(ca(subtrees("IP:10.0.0.0/8")), subject="CN=11.1")
    root = issue("CN=Constrained root", None, CA, only_team)
    yield "inside the root's constraint", leaf(root)
    yield "common name outside the root's constraint", leaf(root, subject="CN=alice")
    yield "stricter: outside the root's constraint", leaf(root, alternative_names(inside, "DNS:ops.test"))


def _policies() -> Cases:
    strict, mapped = [policies(POLICY), policy_limits(0)], [policies(POLICY), mapping(POLICY, OTHER_POLICY)]
    for label, issuer in {
        "required": ca(*strict),
        "mapped": ca(*mapped, issuer=ca(*strict)),
        "mapping inhibited": ca(*mapped, issuer=ca(policies(POLICY), policy_limits(0, 0))),
        "any inhibited": ca(*strict, extension("2.5.29.54", integer(0))),
    }.items():
        for policy in (POLICY, OTHER_POLICY, ANY_POLICY):
            yield f"policy {label}, has {policy}", leaf(issuer, policies(policy))
    for skipped in (1, 2):
        yield f"policy required after {skipped}", leaf(ca(policy_limits(skipped)))
    yield "mapping to any policy", leaf(ca(policies(POLICY), mapping(POLICY, ANY_POLICY)))


def _algorithms() -> Cases:
    keys: dict[str, pki.Key] = {
        "P-256": ec_key("key"),
        "P-384": ec_key("key", ec.SECP384R1),
        "P-521": ec_key("key", ec.SECP521R1),
        "secp256k1": ec_key("key", ec.SECP256K1),
        "Ed25519": ed25519.Ed25519PrivateKey.from_private_bytes(bytes(32)),
        "Ed448": ed448.Ed448PrivateKey.from_private_bytes(bytes(57)),
        "RSA-1024": rsa.generate_private_key(65537, 1024),
        "RSA-2048": rsa.generate_private_key(65537, 2048),
    }
    issuers = {label: ca(key=key) for label, key in keys.items()}
    for label, key in keys.items():
        prefix = "stricter: " if label in ("Ed448", "RSA-1024") else ""
        yield f"{prefix}{label} leaf", leaf(ROOT, key=key)
        yield f"{prefix}{label} issuer", leaf(issuers[label])
    for label in ("P-256", "P-384", "P-521", "RSA-2048"):
        for digest in ("SHA1", "SHA384", "SHA512"):
            prefix = "stricter: " if digest == "SHA1" else ""
            yield f"{prefix}{label} with {digest}", leaf(issuers[label], digest=digest)
    for label, curve in {"P-256": ec.SECP256R1, "P-384": ec.SECP384R1, "P-521": ec.SECP521R1}.items():
        yield f"{label} forged with SHA512", leaf(replace(issuers[label], key=ec_key("forger", curve)), digest="SHA512")
    unused = issue("CN=Unused", None, CA, key=keys["secp256k1"])
    unknown = replace(unused, der=unused.der.replace(oid("1.3.132.0.10"), oid("1.3.132.0.99")))
    yield "unused certificate with secp256k1", Chain([leaf(ROOT), unused], [ROOT])
    yield "unused certificate with an unknown curve", Chain([leaf(ROOT), unknown], [ROOT])
    yield "MD5", leaf(issuers["RSA-2048"], digest="MD5")
    yield "root with SHA-1", leaf(issue("CN=Old root", None, CA, digest="SHA1"))
    for label, digest, pss in (
        ("RSA-PSS", "SHA256", pki.Pss(32)),
        ("RSA-PSS with the longest salt", "SHA256", pki.Pss(222)),
        ("RSA-PSS with SHA384 and no salt", "SHA384", pki.Pss(0)),
        ("RSA-PSS with SHA512 and the default salt", "SHA512", pki.Pss(20)),
        ("RSA-PSS without null parameters", "SHA256", pki.Pss(32, null=b"")),
        ("RSA-PSS with a misstated salt", "SHA256", pki.Pss(222, stated_salt=221)),
        ("RSA-PSS with a negative salt", "SHA256", pki.Pss(222, stated_salt=-34)),
        ("stricter: RSA-PSS with another hash for the mask", "SHA256", pki.Pss(32, mask_digest="SHA512")),
    ):
        yield label, leaf(issuers["RSA-2048"], digest=digest, pss=pss)
    forger = replace(issuers["RSA-2048"], key=rsa.generate_private_key(65537, 2048))
    yield "RSA-PSS forged", leaf(forger, pss=pki.Pss(222))
    yield "ECDSA with null parameters", leaf(ROOT, parameters=NULL)
    yield "two signature algorithms", leaf(ROOT, inner_digest="SHA384", version=1)


def _encodings() -> Cases:
    for serial in (0, -5, 2**200):
        yield f"serial number of {serial.bit_length()} bits", leaf(ROOT, serial=serial)
    for version in (1, 2, 4):
        yield f"version {version} with extensions", leaf(ca(version=version))
    yield "repeated extension", leaf(ROOT, *[extension("1.2.3.9", NULL, critical=False)] * 2)
    for number in (15, 17, 19, 30, 32, 33, 36, 37, 54):
        yield f"malformed extension 2.5.29.{number}", leaf(ROOT, extension(f"2.5.29.{number}", NULL))
    yield "stricter: malformed non-critical key usage", leaf(ROOT, extension("2.5.29.15", NULL, critical=False))
    for critical in (False, True):
        kind = "critical" if critical else "non-critical"
        for one in ("URI:no-scheme", "URI:a://b/c d", "URI:a://b/%zz", "email:a@", "UPN:a@team.test"):
            yield f"{kind} {one}", leaf(ROOT, alternative_names(one, critical=critical))
    yield "stricter: empty subject", leaf(ROOT, alternative_names("URI:spiffe://team.test", critical=True), subject="")
    yield "empty subject with non-critical names", leaf(ROOT, alternative_names(f"DNS:{HOST_NAME}"), subject="")


def _names() -> Cases:
    for subject in (
        'O=Acme, Inc./CN=#J\u00f6rg "J" <x>;+=\\/E=j@team.test',
        "CN=  spaces  inside ",
        "CN=null\0byte",
        "OU=b&CN=a",
        "CN=a&OU=b",
        "0.9.2342.19200300.100.1.25=test/2.5.4.5=17/2.5.4.9=High St/0.9.2342.19200300.100.1.1=ann",
        "CN=*.team.test",
        f"2.40.1=a/2.999.1=b/2.25.{2**127}=c",
    ):
        yield f"subject {subject!a}", leaf(ROOT, subject=subject)
    # Updates of Java 17 differ on BMPString, and on non-ASCII text in these types.
    for tag in (pki.PRINTABLE, pki.T61, pki.IA5, pki.UNIVERSAL):
        yield f"subject of string type {tag}", leaf(ROOT, subject=pki.name("CN=ann", tag))
    yield "common name that is no string", leaf(ROOT, subject=pki.name(SUBJECT, tag=4))
    yield "stricter: invalid UTF-8", leaf(ROOT, subject=pki.name("CN=J?rg").replace(b"?", b"\xf6"))
    for host in ("other.test", "*.team.test", "*.test", "*", "a*.team.test", "b*.team.test", "app.team.*"):
        yield f"host {host}", leaf(ROOT, alternative_names(f"DNS:{host}"))


def _combinations(count: int) -> Cases:
    """Seeded paths that combine the limits of several CAs."""
    for seed in range(count):
        draw = random.Random(seed)
        ids = [POLICY, OTHER_POLICY, ANY_POLICY]
        issuer = ROOT
        for level in range(draw.randint(1, 3)):
            limits = [
                policy_limits(draw.randint(0, 3), draw.choice([None, 0, 1])),
                mapping(*draw.sample(ids[:2], 2)),
                extension("2.5.29.54", integer(draw.randint(0, 1))),
                subtrees(draw.choice(["DNS:test", "DNS:team.test", "IP:10.0.0.0/8"])),
            ]
            own = [path_length(draw.randint(0, 4)), policies(*draw.sample(ids, draw.randint(1, 2)))]
            subject = issuer.subject if draw.random() < 0.2 else f"CN=Level {level}"
            issuer = issue(subject, issuer, *own, *draw.sample(limits, 2), key=ec_key(str(level)))
        first, *rest, _ = leaf(issuer, policies(draw.choice(ids))).path()
        if draw.random() < 0.3:
            draw.shuffle(rest)
        yield f"combination {seed}", Chain([first, *rest], [ROOT])


@functools.cache
def chains(combinations: int) -> dict[str, Chain]:
    groups = [_roles(), _paths(), _name_constraints(), _policies(), _algorithms(), _encodings(), _names()]
    return {
        label: one if isinstance(one, Chain) else Chain(one.path()[:-1], one.path()[-1:])
        for group in (*groups, _combinations(combinations))
        for label, one in group
    }
