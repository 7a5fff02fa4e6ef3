"""Starts the programs of a Kubernetes node on a `ContainerHost`: containerd, the kubelet, kube-proxy and CoreDNS."""

import json
from pathlib import Path

from runner import Word
from runner.container_host import HOSTNAME, ContainerHost
from runner.docker import CLOSED_PORT
from runner.kits import ENGINES, KUBERNETES
from runner.kubernetes import SERVICE_NETWORK, Kubernetes
from runner.machine import ADDRESS, until

# How long CoreDNS keeps an answer. A usual cluster has 30 s.
DNS_CACHE_S = 2
POD_NETWORK = "10.244.0.0/24"
VOLUME_COUNT = 24
CTR = ["ctr", "--namespace", "k8s.io"]
PAUSE_IMAGE = "localhost/pause"
# The image that holds a pod's namespaces.
IMPORT_PAUSE_IMAGE = f"""
umoci init --layout pause
umoci new --image pause:1
umoci insert --image pause:1 {ENGINES}/debian/bin/busybox /busybox
umoci config --image pause:1 --config.entrypoint /busybox --config.cmd sleep --config.cmd 2147483647
tar -C pause -c . | {" ".join(CTR)} images import --base-name {PAUSE_IMAGE} -
"""


def start_node(host: ContainerHost, kubernetes: Kubernetes) -> None:
    """Returns when the node accepts pods."""
    start_containerd(host, kubernetes.directory)
    start_kubelet(host, kubernetes)
    start_service_network(host, kubernetes)
    create_volumes(kubernetes)

    def is_ready() -> bool:
        nodes = kubernetes.call("GET", "/api/v1/nodes")["items"]
        conditions = [condition for node in nodes for condition in node["status"]["conditions"]]
        return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)

    until(f"{HOSTNAME} is ready", is_ready)


def start_containerd(host: ContainerHost, directory: Path) -> None:
    bridge = {"type": "bridge", "bridge": "pods", "isDefaultGateway": True, "hairpinMode": True}
    bridge["ipam"] = {"type": "host-local", "subnet": POD_NETWORK}
    networks = directory / "cni"
    networks.mkdir()
    (networks / "pods.conflist").write_text(json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}))

    config = directory / "containerd.toml"
    config.write_text(f"""version = 2
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{PAUSE_IMAGE}:1"
        # Lowering the score needs CAP_SYS_RESOURCE.
        restrict_oom_score_adj = true
        cni = {{bin_dir = "{ENGINES}/debian/usr/lib/cni", conf_dir = "{networks}"}}
    """)
    host.start("containerd", "env", f"HTTPS_PROXY={CLOSED_PORT}", "containerd", "--config", config)
    until("containerd responds", lambda: host.run("ctr", *CTR, "version").status == 0)
    host.output("sh", "-ec", IMPORT_PAUSE_IMAGE, directory=directory)


def start_kubelet(host: ContainerHost, kubernetes: Kubernetes) -> None:
    settings = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "clusterDNS": [ADDRESS],
        "clusterDomain": "cluster.local",
        "cgroupDriver": "cgroupfs",
        "failCgroupV1": False,
        "failSwapOn": False,
        "oomScoreAdj": 0,
        # Other jobs use the same memory and disk.
        "evictionHard": {"memory.available": "1Mi"},
        "imageGCHighThresholdPercent": 100,
        "localStorageCapacityIsolation": False,
    }
    config = kubernetes.directory / "kubelet.json"
    config.write_text(json.dumps(settings))
    options: list[Word] = ["--config", config, "--kubeconfig", kubernetes.kubeconfig, "--node-ip", ADDRESS]
    host.start("kubelet", KUBERNETES / "kubelet", *options, "--housekeeping-interval", "60s")


def start_service_network(host: ContainerHost, kubernetes: Kubernetes) -> None:
    """Services and their names work in pods, and for the host's programs."""
    host.output("ip", "route", "add", SERVICE_NETWORK, "dev", "eth0")
    host.output("sysctl", "-w", "net.ipv4.ip_forward=1", "net.bridge.bridge-nf-call-iptables=1")
    # kube-proxy would otherwise change a limit of the whole machine.
    options: list[Word] = ["--conntrack-max-per-core", 0, "--oom-score-adj", 0, "--cluster-cidr", POD_NETWORK]
    host.start("kube-proxy", KUBERNETES / "kube-proxy", "--kubeconfig", kubernetes.kubeconfig, *options)

    config = kubernetes.directory / "Corefile"
    config.write_text(f""".:53 {{
        bind {ADDRESS}
        kubernetes cluster.local {{
            kubeconfig {kubernetes.kubeconfig} ci
            ttl {DNS_CACHE_S}
        }}
        cache {DNS_CACHE_S}
    }}""")
    host.start("coredns", KUBERNETES / "coredns", "-conf", config)


def create_volumes(kubernetes: Kubernetes) -> None:
    """They belong to root, as a cloud's new disks do. Unlike a `hostPath`, a `local` volume gets the pod's `fsGroup`."""
    is_default = {"storageclass.kubernetes.io/is-default-class": "true"}
    storage_class = {
        "metadata": {"name": "local", "annotations": is_default},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    }
    kubernetes.call("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)

    any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    for number in range(VOLUME_COUNT):
        directory = kubernetes.job.directory / f"volumes/{number}"
        (directory / "lost+found").mkdir(mode=0o700, parents=True)
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "1Ti"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(directory)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
        }
        kubernetes.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": f"volume-{number}"}, "spec": spec})
