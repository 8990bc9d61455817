"""One installation of the chart, in a namespace of its own."""

import json

from commands import TIMEOUT_SECONDS, output_of, run, wait_for
from control_plane import CHART, helm

# The machine may be busy, which must not look like a node failure.
RELAXED_TIMEOUTS = {
    "ottla.cluster.failure.detector.timeout.ms": 5000,
    "ottla.cluster.idle.timeout.ms": 6000,
    "ottla.quorum.election.timeout.ms": 2000,
}


class Release:
    def __init__(self, kubelet, namespace, values):
        self.kubelet, self.api, self.namespace = kubelet, kubelet.api, namespace
        # Most scenarios connect without a login.
        self.values = {"sasl": {"enabled": False}} | values | {"extraConfig": RELAXED_TIMEOUTS | values.get("extraConfig", {})}
        self.host = f"ottla.{namespace}.svc.cluster.local"
        self.base = f"/api/v1/namespaces/{namespace}"
        self.api.create_namespace(namespace)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        helm("uninstall", "ottla", "--namespace", self.namespace)

    def helm(self, command, *arguments, values=None):
        return helm(command, "ottla", *arguments, "--namespace", self.namespace, f"--timeout={TIMEOUT_SECONDS}s", values=values)

    def try_upgrade(self, *options, **changes):
        return self.helm("upgrade", CHART, "--install", *options, values=self.values | changes)

    def upgrade(self, **changes):
        """Installs or upgrades the release, and waits for its pods."""
        output_of(self.try_upgrade(**changes))
        self.values |= changes
        self.await_rollout()

    def statefulset(self, name="ottla"):
        return self.api.call("GET", f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{name}")

    def await_rollout(self):
        def is_complete(found):
            counts = {found["status"].get(key) for key in ("replicas", "readyReplicas", "updatedReplicas")}
            return found["status"].get("observedGeneration") == found["metadata"]["generation"] and counts == {found["spec"]["replicas"]}

        pools = f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets"
        wait_for("all pods to be updated and ready", lambda: all(map(is_complete, self.api.items(pools))))

    def pod(self, suffix):
        """The latest pod of a broker or a hook."""
        return self.kubelet.pods_of(self.namespace, f"ottla-{suffix}")[-1]

    def addresses(self, count):
        return [self.pod(node).sandbox.address for node in range(count)]

    def ottla(self, *arguments):
        """Runs a command in the first pod, with the profile that the chart creates there."""
        return json.loads(output_of(self.pod(0).container.execute(["ottla", *arguments, "--output=json", "--timeout=2m"])))

    def nodes(self, field):
        return {node["node"]: node[field] for node in self.ottla("node", "list")}

    def voters(self):
        return sorted(member["node"] for member in self.ottla("quorum", "describe")["members"] if member["role"] != "learner")

    def create_topic(self, name, partitions, replication_factor, *options):
        self.ottla("topic", "create", name, "--partitions", partitions, "--replication-factor", replication_factor, *options)

    def create_tls_secret(self, *other_names):
        """Creates or renews the Secret `tls`, with the names that docs/kubernetes/setup.md lists. Each call uses a new CA.

        Returns its directory.
        """
        directory = self.kubelet.work / f"tls-{self.namespace}"
        is_renewal = directory.exists()
        directory.mkdir(exist_ok=True)
        names = [self.host, f"*.ottla-headless.{self.namespace}.svc.cluster.local", *other_names]
        request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        run(*request, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.crt", cwd=directory)
        run(*request, "-subj", "/CN=ottla", "-keyout", "tls.key", "-out", "tls.crt", "-CA", "ca.crt", "-CAkey", "ca.key",
            "-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=serverAuth,clientAuth",
            "-addext", "subjectAltName=" + ",".join(f"DNS:{name}" for name in names), cwd=directory)
        files = {name: (directory / name).read_text() for name in ("tls.key", "tls.crt", "ca.crt")}
        files["tls-combined.pem"] = files["tls.key"] + files["tls.crt"]
        method, path = ("PUT", "secrets/tls") if is_renewal else ("POST", "secrets")
        self.api.call(method, f"{self.base}/{path}", {"metadata": {"name": "tls"}, "stringData": files})
        return directory
