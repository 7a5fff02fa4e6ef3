"""A Kubernetes control plane on the job's loopback address, and Helm. `kubelet.Node` runs its pods."""

import json
import secrets
import ssl
from http import HTTPStatus
from http.client import HTTPSConnection
from typing import Any

from runner import Word
from runner.job import Job
from runner.kits import KUBERNETES
from runner.machine import ADDRESS, Process, until

Json = dict[str, Any]

NAMESPACE = "messaging"
PORT = 6443
TIMEOUT_S = 120
SERVICE_NETWORK = "10.96.0.0/24"
CONTROLLERS = "statefulset,deployment,replicaset,disruption,serviceaccount,endpointslice,garbagecollector"
CONTROLLERS += ",persistentvolume-binder,pvc-protection,pv-protection"
# The API groups of the resources that are not in the core group.
GROUPS = {
    "statefulsets": "apps/v1",
    "deployments": "apps/v1",
    "poddisruptionbudgets": "policy/v1",
    "endpointslices": "discovery.k8s.io/v1",
    "servicemonitors": "monitoring.coreos.com/v1",
}
CERTIFICATE = """openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=kubernetes \
  -addext subjectAltName=IP:127.0.0.1 -keyout "$0" -out "$1" """


class Kubernetes:
    """Has one namespace, which enforces the Pod Security Standard `restricted`."""

    def __init__(self, job: Job) -> None:
        self.job, self.directory, self._token = job, job.directory / "kubernetes", secrets.token_hex()
        self.directory.mkdir()
        self.kubeconfig = self.directory / "kubeconfig"
        job.join_network()
        self._start_api_server()
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ["enforce", "warn"]}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        options = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        job.start("controller-manager", KUBERNETES / "kube-controller-manager", *options, f"--controllers={CONTROLLERS}")
        job.start("scheduler", KUBERNETES / "kube-scheduler", *options)

    def helm(self, *words: Word, values: Json | None = None) -> Process:
        file = self.directory / "values.json"
        file.write_text(json.dumps(values or {}))
        options: list[Word] = [] if values is None else ["--values", file]
        return self.job.run("helm", KUBERNETES / "helm", *words, *options, "-n", NAMESPACE, KUBECONFIG=self.kubeconfig)

    def items(self, resource: str) -> dict[str, Json]:
        """The namespace's objects of one type, by name."""
        return {item["metadata"]["name"]: item for item in self.call("GET", resource)["items"]}

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        status, text = self.request(method, path, body)
        assert status < HTTPStatus.MULTIPLE_CHOICES, f"{method} {path}: {status} {text}"
        return dict(json.loads(text))

    def request(self, method: str, path: str, body: Json | None = None) -> tuple[int, str]:
        """A relative path starts with a resource type of the namespace, as in `pods/NAME/status`."""
        if not path.startswith("/"):
            group = GROUPS.get(path.partition("/")[0])
            path = f"{f'/apis/{group}' if group else '/api/v1'}/namespaces/{NAMESPACE}/{path}"
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": content_type}
        connection = HTTPSConnection("127.0.0.1", PORT, timeout=TIMEOUT_S, context=self._tls)
        try:
            connection.request(method, path, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def _start_api_server(self) -> None:
        key, certificate, tokens = (self.directory / name for name in ["key.pem", "certificate.pem", "tokens.csv"])
        created = self.job.run("openssl", "sh", "-ec", CERTIFICATE, key, certificate)
        assert created.status == 0, created.ending()
        self._tls = ssl.create_default_context(cafile=certificate)
        tokens.write_text(f"{self._token},admin,admin,system:masters\n")
        cluster = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(certificate)}
        kubeconfig = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "ci", "cluster": cluster}],
            "users": [{"name": "ci", "user": {"token": self._token}}],
            "contexts": [{"name": "ci", "context": {"cluster": "ci", "user": "ci"}}],
            "current-context": "ci",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(kubeconfig))
        # In memory, so that a busy disk causes no timeouts.
        etcd = 'mount --mkdir -t tmpfs none "$1" && exec "$0" --data-dir "$1/data"'
        self.job.start("etcd", "sh", "-c", etcd, KUBERNETES / "etcd", self.directory / "etcd").wait_for_port(2379)
        options = {
            "etcd-servers": "http://127.0.0.1:2379",
            "bind-address": "127.0.0.1",
            "advertise-address": ADDRESS,
            "secure-port": PORT,
            "tls-cert-file": certificate,
            "tls-private-key-file": key,
            "token-auth-file": tokens,
            "service-account-issuer": "https://kubernetes.default.svc",
            "service-account-key-file": certificate,
            "service-account-signing-key-file": key,
            "service-cluster-ip-range": SERVICE_NETWORK,
            "kubelet-preferred-address-types": "InternalIP",
            # The controller that would remove a new node's taint does not run.
            "disable-admission-plugins": "TaintNodesByCondition",
            # These two save CPU time.
            "watch-cache": "false",
            "enable-priority-and-fairness": "false",
        }
        flags = [f"--{name}={value}" for name, value in options.items()]
        self.job.start("apiserver", KUBERNETES / "kube-apiserver", *flags).wait_for_port(PORT)
        until("the API server is ready", lambda: self.request("GET", "/readyz")[0] == HTTPStatus.OK)
