"""The pods of a real kubelet, as the tests see them."""

from collections.abc import Callable
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from runner import Word
from runner.container import Container
from runner.container_host import HOSTNAME, ContainerHost
from runner.kits import KUBERNETES
from runner.kubernetes import NAMESPACE, Json, Kubernetes
from runner.machine import Process, until
from runner.node_services import CTR, start_node

DOMAIN = f"{NAMESPACE}.svc.cluster.local"
HTTP_TIMEOUT_S = 30
# A rollout replaces the pods one after another.
TIMEOUT_S = 360
POLL_INTERVAL_S = 0.5
# A line for each change of a pod. The last two words appear when its container has ended.
STATUS = ".status.containerStatuses[0].state.terminated"
CHANGE_FORMAT = f'{{.metadata.uid}} {{.metadata.name}} {{{STATUS}.reason}} {{{STATUS}.exitCode}}{{"\\n"}}'


def http_get(address: str, port: int, path: str, headers: dict[str, str] | None = None) -> tuple[int, str]:
    """The status is 0 if there is no response."""
    connection = HTTPConnection(address, port, timeout=HTTP_TIMEOUT_S)
    try:
        connection.request("GET", path, headers=headers or {})
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, HTTPException) as error:
        return 0, str(error)
    finally:
        connection.close()


class Pod(Container):
    """One run of a pod's only container."""

    def __init__(self, node: "Node", manifest: Json) -> None:
        name = manifest["metadata"]["name"]
        super().__init__(name, node.start_kubectl(name, "logs", "--follow", name))
        self.node = node
        self.uid: str = manifest["metadata"]["uid"]
        self.address: str = manifest["status"]["podIP"]
        self.container_id = running_container(manifest)
        [self.spec] = manifest["spec"]["containers"]
        self.is_ready = False

        # The job searches this file for ERROR lines and panics.
        logs = node.job.directory / f"ours-{self.process.log.stem}"
        logs.mkdir()
        (logs / "pod.log").symlink_to(self.process.log)

    def spawn(self, line: str) -> Process:
        return self.node.start_kubectl(f"{self.name}-exec", "exec", self.name, "--", "bash", "-ec", line)

    def get(self, port_name: str, path: str, headers: dict[str, str] | None = None) -> tuple[int, str]:
        [port] = [port["containerPort"] for port in self.spec["ports"] if port["name"] == port_name]
        return http_get(self.address, port, path, headers)


def running_container(manifest: Json) -> str:
    """The container's id at containerd. Empty unless it runs."""
    for status in manifest["status"].get("containerStatuses", []):
        if "running" in status["state"] and "podIP" in manifest["status"]:
            return str(status["containerID"]).removeprefix("containerd://")
    return ""


def is_ready(manifest: Json) -> bool:
    if "deletionTimestamp" in manifest["metadata"]:
        return False
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in manifest["status"]["conditions"])


class Node:
    """Updates `pods` during `until`. Fails there if a container has failed that the test has not killed."""

    def __init__(self, kubernetes: Kubernetes, host: ContainerHost) -> None:
        self.kubernetes = kubernetes
        self.host = host
        self.job = host.job
        # The running pods, by name.
        self.pods: dict[str, Pod] = {}
        self._killed_uids: set[str] = set()

        host.env |= {"KUBECONFIG": kubernetes.kubeconfig, "PATH": f"{KUBERNETES}:{host.env['PATH']}"}
        start_node(host, kubernetes)
        self._changes = self.start_kubectl("pod-changes", "get", "pods", "--watch", "--output", f"jsonpath={CHANGE_FORMAT}")

    def start_kubectl(self, name: str, *words: Word) -> Process:
        return self.host.start(name, "kubectl", "--namespace", NAMESPACE, *words)

    def import_image(self, archive: Path) -> None:
        self.host.output(*CTR, "images", "import", archive)
        archive.unlink()

    def until(self, what: str, condition: Callable[[], object]) -> None:
        def holds() -> object:
            self._refresh()
            return condition()

        try:
            until(what, holds, TIMEOUT_S, POLL_INTERVAL_S)
        except TimeoutError as error:
            waiting = [pod.process.ending() for pod in self.pods.values() if not pod.is_ready]
            table = self.start_kubectl("pods", "get", "pods").wait().output
            raise TimeoutError("\n".join([str(error), table, *waiting[:2]])) from None

    def set_cordoned(self, is_cordoned: bool) -> None:
        """New pods stay pending on a cordoned node."""
        self.kubernetes.call("PATCH", f"/api/v1/nodes/{HOSTNAME}", {"spec": {"unschedulable": is_cordoned}})

    def kill(self, name: str) -> None:
        """Kills a pod's container, and waits until the kubelet has restarted it."""
        pod = self.pods[name]
        self._signal(pod, "SIGKILL")
        self.until(f"{name} is restarted", lambda: self.pods.get(name, pod) is not pod)

    def crash(self, name: str) -> None:
        """Freezes a pod and removes it, as after the loss of its node."""
        pod = self.pods[name]
        self._signal(pod, "SIGSTOP")
        self.kubernetes.call("DELETE", f"pods/{name}", {"gracePeriodSeconds": 0})
        self.until(f"{name} is gone", lambda: pod.process.status is not None and self.pods.get(name) is not pod)

    def _signal(self, pod: Pod, signal: str) -> None:
        self._killed_uids.add(pod.uid)
        self.host.output(*CTR, "tasks", "kill", "--signal", signal, pod.container_id)

    def _refresh(self) -> None:
        self._check_exits()

        running = {}
        for name, manifest in self.kubernetes.items("pods").items():
            container_id = running_container(manifest)
            if not container_id:
                continue

            pod = self.pods.get(name)
            if pod is None or pod.container_id != container_id:
                pod = Pod(self, manifest)
            pod.is_ready = is_ready(manifest)
            running[name] = pod
        self.pods = running

    def _check_exits(self) -> None:
        """A container also fails if the kubelet kills it, after failed probes or at the end of the grace period."""
        assert self._changes.status is None, self._changes.ending()
        for line in self._changes.output.splitlines():
            match line.split():
                case [uid, name, "Error" | "OOMKilled" | "StartError" as reason, status] if uid not in self._killed_uids:
                    output = self.pods[name].process.ending() if name in self.pods else ""
                    raise AssertionError(f"the container of {name} ended with {reason}, status {status}\n{output}")
