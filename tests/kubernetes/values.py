"""Checks that the API server accepts what the values render, and that invalid values are rejected."""

import itertools
import json
import re
import shutil

from checks import expect, expect_true
from commands import output_of, run
from control_plane import CHART, helm

TLS = {"enabled": True, "existingSecret": "tls"}
MONITOR = {"enabled": True, "labels": {"release": "prometheus"}, "basicAuthSecret": "prometheus"}
EXTERNAL = {"enabled": True, "allowUnauthenticated": True}
BALANCERS = {"host": "kafka-{id}.example.test", "annotations": {"id": "{id}"}, "loadBalancerSourceRanges": ["10.0.0.0/8"]}
BOOTSTRAP = {"bootstrap": {"enabled": True}, "externalTrafficPolicy": "Local"}
BUCKET = {"url": "s3://kafka/events?region=eu-west-1&checksum=sha256"}
ACCESS_KEY = {"accessKey": {"existingSecret": "s3"}}
ENCRYPTION_KEY = {"encryptionKey": {"existingSecret": "backup"}}
STORE = BUCKET | ACCESS_KEY | ENCRYPTION_KEY

TWO_FACTORS = {"tls": TLS | {"clientAuth": "required"}, "sasl": {"enabled": True}}

# Each feature's alternatives. Every combination is rendered.
FEATURES = {
    "tls": [{}, TLS, TLS | {"clientAuth": "required", "keystoreKey": "tls-combined.pem"}],
    "sasl": [{}, {"enabled": False}],
    "external": [{}, EXTERNAL | BALANCERS, EXTERNAL | {"type": "NodePort"}],
    "rack": [{}, {"enabled": False}, {"enabled": True, "lookupImage": "kubectl"}],
    "metrics": [{}, {"serviceMonitor": MONITOR, "anonymous": True}],
    "extraConfig": [{"ottla.registry.tls.enable": True}],
    "registry": [{}, {"enabled": True}],
    "connect": [{}, {"enabled": True}],
}

# The values that do not interact with those features.
OTHERS = [
    {"storage": {"volumes": 3, "metadata": {"size": "5Gi", "storageClassName": "fast"}}, "rack": {"enabled": True}},
    {"external": EXTERNAL | BALANCERS | BOOTSTRAP, "networkPolicy": {"enabled": True}},
    {"external": EXTERNAL | BOOTSTRAP | {"type": "NodePort"}},
    {
        "dedicatedVoters": {"replicas": 5, "storage": {"size": "1Gi"}, "nodeSelector": {"pool": "voters"}},
        "fullnameOverride": "k" * 45, "tls": TLS, "sasl": {"enabled": True}, "connect": {"enabled": True},
        "objectStore": STORE | {"awaitRestore": True}, "rack": {"lookupImage": "kubectl"}, "external": EXTERNAL | BALANCERS,
    },
    {"objectStore": STORE | {"awaitRestore": True}},
    {"objectStore": STORE | {"awaitRestore": True}, "rack": {"enabled": True, "lookupImage": "kubectl"}, "tls": TLS},
    {"objectStore": STORE | {"url": "az://account/kafka"}},
    {"objectStore": BUCKET | ACCESS_KEY, "extraConfig": {"ottla.remote.encryption.key": "${env:STORE_KEY}"}},
    {"objectStore": BUCKET | ACCESS_KEY, "extraEnv": [{"name": "OTTLA_REMOTE_ENCRYPTION_KEY_FILE", "value": "/keys/store"}]},
    {
        "objectStore": BUCKET | ENCRYPTION_KEY | {"credentials": "environment"},
        "serviceAccount": {"annotations": {"example.test/role": "kafka"}},
    },
    {"sql": {"enabled": True}},
    {
        "sql": {"enabled": True}, "registry": {"enabled": True}, "sasl": {"enabled": True},
        "tls": TLS | {"clientAuth": "required"}, "extraConfig": {"ottla.registry.tls.enable": True},
    },
    {"replicas": 1, "quorum": {"bootstrapVoters": 1}, "podDisruptionBudget": {"enabled": False}, "antiAffinity": "hard"},
    {
        "replicas": 12, "quorum": {"bootstrapVoters": 5, "maxVoters": 7}, "fullnameOverride": "k" * 45,
        "image": {"repository": "team/ottla", "tag": "1", "pullSecrets": ["pull"]},
        "clusterDomain": "example.test", "clusterSecret": {"existingSecret": "mine"},
        "sasl": {"enabled": True, "authorizer": False, "superuser": {"name": "123", "existingSecret": "root"}},
        "external": EXTERNAL | {"type": "NodePort", "host": "edge.example.test"},
        "storage": {"size": "1Ti", "storageClassName": "fast"}, "metrics": {"anonymous": True},
        "extraEnv": [{"name": "OTTLA_LOG", "value": "debug"}],
        "extraVolumes": [{"name": "keytab", "secret": {"secretName": "keytab"}}],
        "extraVolumeMounts": [{"name": "keytab", "mountPath": "/etc/keytab"}],
        "affinity": {"nodeAffinity": {}}, "nodeSelector": {"disk": "ssd"}, "tolerations": [{"operator": "Exists"}],
        "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}}],
        "connect": {
            "enabled": True, "replicas": 1, "serviceAccountName": "s3", "extraConfig": {"group.id": "etl"},
            **{key: {"existingSecret": "mine"} for key in ("secretKey", "login", "tokenKey")},
            "extraEnv": [{"name": "OTTLA_LOG", "value": "debug"}], "podLabels": {"team": "true"},
            "extraVolumes": [{"name": "files", "emptyDir": {}}],
            "extraVolumeMounts": [{"name": "files", "mountPath": "/files"}],
        },
        "sql": {
            "enabled": True, "replicas": 1, "stateSize": "1Gi", "extraConfig": {"ksql.service.id": "etl_"},
            **{key: {"existingSecret": "mine"} for key in ("secretKey", "login")},
        },
        "priorityClassName": "high", "podLabels": {"team": "true"}, "podAnnotations": {"note": 'a: "b"\n{c}'},
    },
]

INVALID = [
    ({"image": {"tag": "0.4.0"}}, "needs Ottla 0.5"),
    ({"image": {"tag": "v0.2.0"}}, "needs Ottla 0.5"),
    ({"external": EXTERNAL | BOOTSTRAP | {"type": "NodePort", "firstNodePort": 30000}}, "port 29999"),
    ({"dedicatedVoters": {"replicas": 2}}, "replicas"),
    ({"dedicatedVoters": {"replicas": 3}, "extraConfig": {"process.roles": "broker"}}, "cannot set process.roles"),
    ({"extraConfig": {"log.dirs": "/a,/b"}}, "use storage.volumes"),
    ({"external": BOOTSTRAP}, "needs external.enabled"),
    ({"external": EXTERNAL | {"type": "NodePort", "bootstrap": {"enabled": True, "nodePort": 31092}}}, "port of broker 2"),
    ({"networkPolicy": {"clients": [{"matchLabels": {}}]}}, "matchLabels"),
    (TWO_FACTORS | {"registry": {"enabled": True}}, "need a client certificate"),
    (TWO_FACTORS | {"metrics": {"serviceMonitor": MONITOR}}, "Prometheus has no client certificate"),
    ({"replica": 5}, "replica"),
    ({"replicas": 2}, "at least quorum.bootstrapVoters"),
    ({"quorum": {"bootstrapVoters": 2}}, "bootstrapVoters"),
    ({"quorum": {"maxVoters": 1}}, "maxVoters must be at least"),
    ({"tls": {"enabled": True}}, "needs tls.existingSecret"),
    ({"tls": {"clientAuth": "required"}}, "needs tls.enabled"),
    ({"sasl": {"mechanisms": ["OAUTHBEARER"]}}, "must be SCRAM or PLAIN"),
    ({"external": {"enabled": True, "type": "NodePort"}, "sasl": {"enabled": False}}, "without authentication"),
    ({"external": EXTERNAL | {"host": "kafka.example.test"}}, "must contain {id}"),
    ({"external": {"host": "$(id)"}}, "host"),
    ({"tls": TLS, "metrics": {"serviceMonitor": {"enabled": True}}}, "cannot scrape"),
    ({"metrics": {"serviceMonitor": {"kafka": {"names": ["jmx"]}}}}, "strimzi"),
    ({"metrics": {"prometheusRule": {"rules": "config/alerts.yml"}}}, "not the text of a rule file"),
    ({"metrics": {"prometheusRule": {"manualUrl": "https://manual.example.test"}}}, "no effect without rules"),
    ({"metrics": {"prometheusRule": {"manualUrl": "manual.example.test"}}}, "manualUrl"),
    ({"extraConfig": {"ottla.seeds": "a:1"}}, "cannot set ottla.seeds"),
    ({"connect": {"extraConfig": {"listeners": "http://:1"}}}, "cannot set listeners"),
    ({"connect": {"login": {"password": "x"}}}, "password"),
    ({"connect": {"enabled": True}, "sasl": {"enabled": True, "mechanisms": ["PLAIN"]}}, "need SCRAM"),
    ({"sql": {"extraConfig": {"listeners": "http://:1"}}}, "cannot set listeners"),
    ({"sql": {"enabled": True}, "tls": TLS | {"clientAuth": "required"}, "sasl": {"enabled": False}}, "need SCRAM"),
    ({"sql": {"enabled": True}, "registry": {"enabled": True}, "tls": TLS}, "without TLS"),
    ({"extraConfig": {"log": {"retention.ms": 1}}}, "extraConfig"),
    ({"objectStore": BUCKET}, "needs objectStore.accessKey.existingSecret"),
    ({"objectStore": BUCKET | ACCESS_KEY}, "needs an encryption key"),
    ({"extraConfig": {"ottla.remote.url": "gs://kafka"}}, "needs an encryption key"),
    ({"objectStore": STORE | {"credentials": "none"}}, "is unused"),
    ({"objectStore": {"awaitRestore": True}}, "need objectStore.url"),
    ({"objectStore": STORE | {"url": "s3://id:secret@kafka"}}, "url"),
    ({"objectStore": STORE | {"url": "az://account/kafka?sig=secret"}}, "url"),
    ({"objectStore": STORE, "extraConfig": {"ottla.remote.url": "gs://other"}}, "cannot set ottla.remote.url"),
    ({"extraConfig": {"ottla.remote.access.key": "secret"}}, "into a ConfigMap"),
    ({"extraConfig": {"ottla.remote.encryption.key": "secret"}}, "into a ConfigMap"),
    ({"extraConfig": {"authorizer.class.name": ""}}, "set it to none"),
]

# The Prometheus Operator's own definition is not installed, so the fields of a ServiceMonitor are not checked.
SERVICE_MONITORS = {
    "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {
        "group": "monitoring.coreos.com", "scope": "Namespaced",
        "names": {"plural": "servicemonitors", "kind": "ServiceMonitor"},
        "versions": [{
            "name": "v1", "served": True, "storage": True,
            "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
        }],
    },
}


def render(values):
    return helm("template", "events", CHART, "--namespace", "values", values=values)


def render_all(directory, combinations):
    """Returns the distinct manifests. One parent chart has each combination as a subchart, to start Helm only once."""
    shutil.copytree(CHART, directory / "charts/ottla")
    values = {f"subchart{number}": combination for number, combination in enumerate(combinations)}
    dependencies = [{"name": "ottla", "version": ">=0.0.0-0", "alias": alias} for alias in values]
    (directory / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "all", "version": "1.0.0", "dependencies": dependencies}))
    rendered = output_of(helm("template", "events", directory, "--namespace", "values", values=values))
    pools = len(combinations) + sum("dedicatedVoters" in combination for combination in combinations)
    expect(rendered.count("\nkind: StatefulSet\n"), pools, "rendered StatefulSets")
    return {part.strip() for part in re.sub(r"subchart\d+", "ottla", f"\n{rendered}").split("\n---\n")}


def suite(kubelet):
    yield "helm lint passes, and the chart has the binary's version"
    output_of(helm("lint", "--strict", CHART))
    version = run(kubelet.images["ottla"] / "bin/ottla", "--version").split()[1]
    expect_true(f'image: "ottla:{version}"' in output_of(render({})), f"set appVersion in Chart.yaml to {version}")

    yield "invalid values are rejected with the cause"
    for values, cause in INVALID:
        result = render(values)
        expect_true(result.returncode != 0 and cause in result.stderr, f"{values}: {result.stderr or 'accepted'}")

    yield "clients need a login and ACLs, unless the values turn that off"
    standard = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    for values, protocol, authorizers in [({}, "SASL_PLAINTEXT", [standard]), ({"sasl": {"enabled": False}}, "PLAINTEXT", [])]:
        lines = {line.strip() for line in output_of(render(values)).splitlines()}
        wanted = f"listener.security.protocol.map=INTERNAL:{protocol},EXTERNAL:{protocol}"
        expect_true(wanted in lines, f"missing {wanted} with {values}")
        found = [line.partition("=")[2] for line in lines if line.startswith("authorizer.class.name=")]
        expect(found, authorizers, f"the authorizer with {values}")

    yield "source ranges that have no effect install with a warning"
    for kind in ("NodePort", "LoadBalancer"):
        external = EXTERNAL | BALANCERS | {"type": kind}
        text = output_of(helm("install", "events", CHART, "--dry-run=client", values={"external": external}))
        expect("loadBalancerSourceRanges has no effect" in text, kind == "NodePort", f"the warning with {kind}")

    yield "extraConfig values stay on their lines"
    config = {"a": "x\\y\nnode.id=7", "b": [1, "two"], "c": 10**12, "min.insync.replicas": 1, "d": False}
    lines = {line.strip() for line in output_of(render({"extraConfig": config})).splitlines()}
    wanted = {r"a=x\\y\nnode.id=7", "b=1,two", "c=1000000000000", "min.insync.replicas=1", "d=false"}
    expect(wanted - lines, set(), "missing properties")

    yield "the object store's keys come from Secrets"
    lines = {line.strip() for line in output_of(render({"objectStore": STORE})).splitlines()}
    expect({line for line in lines if line.startswith("ottla.remote.")}, {
        f"ottla.remote.url={STORE['url']}",
        "ottla.remote.credentials=config",
        "ottla.remote.access.key.file=/etc/ottla/store-access/access.key",
        "ottla.remote.encryption.key.file=/etc/ottla/store-encryption/encryption.key",
    }, "the store's properties")
    expect_true("- {name: OTTLA_REMOTE_ACCESS_KEY_ID_FILE, value: /etc/ottla/store-access/access.key.id}" in lines,
                "the key's ID is missing")

    yield "the values of a chart without an object store can be reused"
    expect_true("ottla.remote." not in output_of(render({"objectStore": None, "serviceAccount": None})), "a store is set")

    yield "the monitor scrapes Kafka's names on request, with the same credentials and another job"
    for kafka, extra in [(None, 0), ({}, 0), ({"names": ["strimzi"], "targetLabels": {"env": "prod"}}, 1)]:
        text = output_of(render({"tls": TLS, "metrics": {"serviceMonitor": MONITOR | {"kafka": kafka}}}))
        parts = ["path: /metrics/kafka", '{names: ["strimzi"]}', 'replacement: "kafka-broker"', 'replacement: "prod"']
        expect([text.count(part) for part in parts], [extra] * 4, f"the second endpoint with {kafka}")
        expect([text.count("basicAuth:"), text.count("tlsConfig:")], [1 + extra] * 2, f"credentials with {kafka}")

    yield "each alert links to its runbook, given the manual's address"
    rules = (CHART.parents[1] / "alerts.yml").read_text()
    runbooks = re.findall(r"runbook: (.+)\.md(#.+)", rules)
    for site in ("", "https://example.test/manual/"):
        text = output_of(render({"metrics": {"prometheusRule": {"rules": rules, "manualUrl": site}}}))
        (group,) = json.loads(re.findall(r'^spec: (\{"groups".+)', text, re.MULTILINE)[0])["groups"]
        links = [(rule["annotations"]["runbook"], rule["annotations"].get("runbook_url", "")) for rule in group["rules"]]
        expect(links, [(f"{page}.md{anchor}", site and f"{site}{page}.html{anchor}") for page, anchor in runbooks], "the links")
    expect_true("PrometheusRule" not in output_of(render({"metrics": {"prometheusRule": None}})), "rules are installed")

    yield "the default rack yields to one in other values"
    for values, is_set in [
        ({}, True),
        ({"rack": {"enabled": False}}, False),
        ({"extraConfig": {"broker.rack": "a"}}, False),
        ({"extraEnv": [{"name": "KAFKA_BROKER_RACK", "value": "a"}]}, False),
    ]:
        text = output_of(render(values))
        expect(("name: RACK_LABEL" in text, "RackAwareReplicaSelector" in text), (is_set, is_set), str(values))

    yield "brokers are probed with /servingz, unless the values select /readyz"
    for route, expected in [("", "/servingz"), ("/readyz", "/readyz")]:
        text = output_of(render({"image": {"tag": "mine"}, "readiness": {"route": route}}))
        expect_true(f"path: {expected}," in text, f"the route {route!r} does not select {expected}")

    yield "the network policy opens each port only to its peers"
    monitoring = {"namespaceSelector": {"matchLabels": {"team": "monitoring"}}}
    values = {kind: {"enabled": True} for kind in ("registry", "connect", "sql")} | {"external": EXTERNAL | BALANCERS}
    values["networkPolicy"] = {"enabled": True, "clients": [], "operators": [monitoring]}
    text = output_of(helm("template", "events", CHART, "--show-only=templates/networkpolicy.yaml", values=values))
    rules = json.loads(run("kubectl", "create", "--dry-run=server", "--output=json", "--filename=-", input=text))["spec"]["ingress"]
    own = {"matchLabels": {"app.kubernetes.io/name": "ottla", "app.kubernetes.io/instance": "events"}}
    nodes = own | {"matchExpressions": [{"key": "app.kubernetes.io/component", "operator": "In", "values": ["broker", "voter"]}]}
    expect({(port["port"], port["protocol"]): rule.get("from") for rule in rules for port in rule["ports"]}, {
        **{(9192, protocol): [{"podSelector": nodes}] for protocol in ("UDP", "TCP")},
        **{(port, "TCP"): [{"podSelector": own}] for port in (9092, 8081, 8083, 8088)},
        (9644, "TCP"): [{"podSelector": own}, monitoring],
        (9094, "TCP"): None,
    }, "the sources of each port")

    combinations = [dict(zip(FEATURES, choice, strict=True)) for choice in itertools.product(*FEATURES.values())] + OTHERS
    yield f"the API server accepts {len(combinations)} combinations of values, as restricted pods"
    kubelet.api.create_namespace("values")
    kubelet.api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", SERVICE_MONITORS)
    manifests = render_all(kubelet.work / "all-values", combinations)
    run("kubectl", "create", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename=-",
        input="\n---\n".join(sorted(manifests)))
