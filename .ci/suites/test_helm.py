"""The Helm chart on a real Kubernetes with one node, through failovers and maintenance, with Java's client under load."""

import base64
import itertools
import json
import re
import shlex
import textwrap
from collections import namedtuple
from contextlib import contextmanager
from functools import cached_property, partial
from http import HTTPStatus

import pytest
from runner import IS_LONG, RAPTORMQ, ROOT, VERSION, kits
from runner.cluster import NO_FAST_FAILURE
from runner.container_host import ContainerHost
from runner.image import build_image
from runner.kubelet import DOMAIN, Node
from runner.kubernetes import NAMESPACE, Json, Kubernetes
from runner.last_release import last_release_binary, last_release_commit
from runner.machine import Process, until_delivered
from runner.node_services import DNS_CACHE_S
from runner.result import Failure

CHART = ROOT / "packaging/helm/raptormq"
MANUAL = ROOT / "docs/operating/kubernetes.md"
BROKER_CONFIG = {"mappedFileSizeCommitLog": 64 << 20, "maxHashSlotNum": 50_000, "maxIndexNum": 200_000, **NO_FAST_FAILURE}
SECRET_KEYS = ["admin-password", "server-password", "replication-secret", "console-password"]
NEW_PASSWORDS = {key: f"second-{key}" for key in SECRET_KEYS}
SHORT_DELAY = {"probes": {"readiness": {"initialDelaySeconds": DNS_CACHE_S + 2}}}
# The chart's defaults, with smaller files, two replicas, a second group, and shorter caches and delays.
VALUES = {
    "fullnameOverride": "mq",
    "nameServer": SHORT_DELAY,
    "controller": SHORT_DELAY,
    "broker": {
        "groups": [{"name": "broker-a"}, {"name": "broker-b", "replicas": 1, "disruptionBudget": {"enabled": False}}],
        "replicas": 2,
        "config": BROKER_CONFIG,
    },
    "proxy": {"config": {"topicRouteServiceCacheRefreshSeconds": 2}},
}
# The pod in which the tests run commands.
TOOLS = "mq-broker-b-0"
CONSUMER_GROUPS = ["direct", "proxied"]
# The longest time without an acknowledged send. It allows for a busy machine.
PAUSE_MAX_S = 30
DENIED = "NO_PERMISSION|CODE: 16|WriteCredentials"
SERVICE_MONITOR_CRD = {
    "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
            }
        ],
    },
}


@pytest.mark.job(cores=0.5, minutes=2, stage="build")
def test_helm_kit(job):
    """Downloads Helm and the Kubernetes servers, with micromamba."""
    kits.install(job.directory, kits.KUBERNETES_RECIPES)
    job.result.passed += 1


@pytest.mark.interop
@pytest.mark.job(cores=0.7, minutes=7, needs=["binary", "kits", "helm_kit", "engines_kit"], has_long_form=True)
def test_helm(job):
    """The chart installs under a real kubelet, and Java's client loses nothing in failovers and in the manual's procedures. Long
    form: the rotation of all secrets."""
    # The controllers that `grow_and_open` starts before it adds them.
    job.expected_errors.append("to add it, run `raptormq controllers add`")
    cases = {case.__name__: case for case in [lint, bad_values, pod_options, manual, cluster, own_secrets]}
    with ContainerHost(job) as host:
        chart = Chart(host)
        for name in job.cases or cases:
            cases[name](chart)
            job.result.passed += 1


@pytest.mark.interop
@pytest.mark.job(cores=0.6, minutes=4, needs=["binary", "kits", "helm_kit", "engines_kit", "last_release"])
def test_helm_upgrade(job):
    """Java's client loses nothing in an upgrade from the last release's chart and image."""
    extract = 'git archive "$1" packaging/helm | tar -x -C "$0"'
    job.succeeds(job.start("old-chart", "sh", "-ec", extract, job.directory, last_release_commit()))

    with ContainerHost(job) as host:
        chart = Chart(host)
        chart.node.import_image(build_image(job, "--gzip", 0, "--tag", "raptormq:old", binary=last_release_binary()))
        # The number of replicas is not written, so the upgrade adds one.
        values = VALUES | {"broker": {key: value for key, value in VALUES["broker"].items() if key != "replicas"}}
        # That chart's default requests do not fit two cores.
        small = {name: values[name] | {"resources": {"requests": {"cpu": "100m"}}} for name in ["broker", "proxy"]}
        notes = chart.deploy(values | small | {"image": {"tag": "old"}}, job.directory / CHART.relative_to(ROOT))
        application = start_application(chart, notes)

        with application.is_undisturbed("upgrade from the last release"):
            chart.deploy(values | {"image": {"tag": VERSION}})
        job.check("mq-broker-a-2" in chart.node.pods, Failure("broker-a has no third replica"))
        for pod in chart.node.pods.values():
            job.check(f"raptormq {VERSION} " in pod.sh("raptormq --version"), Failure(f"{pod.name} is not upgraded"))
        chart.console_shows("mq-console-0", chart.passwords()["console-password"], "Orders")


class Chart:
    def __init__(self, host):
        self.host = host
        self.job = host.job
        self.kubernetes = Kubernetes(host.job)

    @cached_property
    def node(self):
        node = Node(self.kubernetes, self.host)
        node.import_image(build_image(self.job, "--gzip", 0, "--tag", f"raptormq:{VERSION}"))
        return node

    def helm(self, *words, values=None):
        """The API server warns of a pod template that violates the Pod Security Standard, and of unknown fields."""
        helm = self.kubernetes.helm(*words, values=values)
        assert helm.status == 0 and "Warning:" not in helm.output, helm.ending()
        return helm.output

    def rejects(self, values, reason, command="template"):
        helm = self.kubernetes.helm(command, "test", CHART, values=values)
        assert helm.status == 1 and reason in helm.output, helm.ending()

    def deploy(self, values, chart=CHART):
        """Installs or upgrades the release, and waits for the rollout. Returns the chart's notes."""
        self.settle()
        notes = self.helm("upgrade", "--install", "test", chart, values=values)
        self.node.until("the rollout is complete", self.is_rolled_out)
        return notes

    def settle(self):
        """The chart's check before an upgrade depends on readiness."""
        self.node.until("the running pods are ready", lambda: all(pod.is_ready for pod in self.node.pods.values()))

    def is_rolled_out(self):
        workloads = [*self.kubernetes.items("statefulsets").values(), *self.kubernetes.items("deployments").values()]
        for workload in workloads:
            status, replicas = workload["status"], workload["spec"]["replicas"]
            is_observed = status.get("observedGeneration") == workload["metadata"]["generation"]
            if not (is_observed and status.get("updatedReplicas") == status.get("readyReplicas") == replicas):
                return False
        return [pod.is_ready for pod in self.node.pods.values()] == [True] * sum(one["spec"]["replicas"] for one in workloads)

    def uninstall(self):
        self.helm("uninstall", "test")
        self.node.until("all pods have stopped", lambda: not self.node.pods)

    def on_node(self, command):
        """Runs `raptormq`. A command without --access-key is not signed."""
        return self.host.run("client", "env", "RAPTORMQ_SECRET_KEY=wrong", RAPTORMQ, *command.split())

    def eventually(self, pod, line):
        """Like `kubectl exec`, until the command succeeds."""
        self.node.until(f"in {pod}: {line}", lambda: self.node.pods[pod].exec(line).status == 0)

    def mqadmin(self, command):
        """Waits for the name servers first, because `-c` skips a broker that has not registered at a new one yet."""
        pods = self.addresses()
        brokers = {address for name, address in pods.items() if re.match("mq-(broker|added)", name)}

        def lists_all(name_server):
            table = self.node.pods[TOOLS].exec(f"mqadmin clusterList -n {pods[name_server]}:9876").output
            return brokers <= set(re.findall(r"([\d.]+):10911", table))

        self.node.until("all brokers are registered", lambda: lists_all("mq-namesrv-0") and lists_all("mq-namesrv-1"))
        self.eventually(TOOLS, f"mqadmin {command}")

    def evict(self, pod):
        """Returns false if the pod's budget does not allow it."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        status, text = self.kubernetes.request("POST", f"pods/{pod}/eviction", eviction)
        assert status in (HTTPStatus.CREATED, HTTPStatus.TOO_MANY_REQUESTS), text
        return status == HTTPStatus.CREATED

    def drain(self, pods):
        """Like `kubectl drain`: repeats all evictions until the budgets allow them. Then waits for the new pods."""
        old, waiting = {self.node.pods[name].address for name in pods}, list(pods)

        def is_drained():
            waiting[:] = [name for name in waiting if not self.evict(name)]
            return not old & set(self.addresses().values())

        self.node.until("the node is drained", is_drained)
        self.node.until("the evicted pods are back", self.is_rolled_out)

    def passwords(self):
        data = self.kubernetes.call("GET", "secrets/mq-auth")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def addresses(self):
        return {name: pod.address for name, pod in self.node.pods.items()}

    def master(self, group="broker-a", other_than=None):
        """Waits until the name servers list a running pod as the master of a group, and returns its name."""
        found = []

        def is_listed():
            table = self.node.pods[TOOLS].exec("mqadmin clusterList").output
            listed = re.findall(rf"{group} +0 +([\d.]+):10911", table)
            found[:] = [name for name, address in self.addresses().items() if address in listed and name != other_than]
            return found

        self.node.until(f"{group} has a master", is_listed)
        return found[0]

    def master_address(self, group="broker-a"):
        return f"{self.node.pods[self.master(group)].address}:10911"

    def console_shows(self, pod, password, topic):
        console, headers = self.node.pods[pod], login(password)
        assert console.get("http", "/api/v1/topics")[0] == HTTPStatus.UNAUTHORIZED
        self.node.until("the console lists the topic", lambda: topic in console.get("http", "/api/v1/topics", headers)[1])


def login(password):
    return {"Authorization": "Basic " + base64.b64encode(f"admin:{password}".encode()).decode()}


Send = namedtuple("Send", "is_acknowledged number time_ms text")


class Application:
    """Java's producer and consumers, on the node."""

    def __init__(self, chart):
        self.chart = chart
        addresses = [f"mq-proxy.{DOMAIN}:8080", f"mq-namesrv.{DOMAIN}:9876"]
        self.process = chart.host.start(
            "client", *kits.java(chart.job.directory), "Rollouts", *addresses, "shop", "shop-password"
        )
        # The numbers of the messages that were read from a group before its removal.
        self.consumed = set()

    def sends(self):
        assert self.process.status is None, self.process.ending()
        found = re.findall(r"^(acknowledged|failed) (\d+) (\d+)(.*)\n", self.process.output, re.MULTILINE)
        return [Send(word == "acknowledged", number, int(time_ms), text) for word, number, time_ms, text in found]

    def acknowledged(self):
        return {send.number for send in self.sends() if send.is_acknowledged}

    def deliveries(self, group):
        """The time of each message's first delivery, by its number."""
        found = re.findall(rf"^got {group} (\d+) (\d+)\n", self.process.output, re.MULTILINE)
        return {number: int(time_ms) for number, time_ms in reversed(found)}

    @contextmanager
    def is_undisturbed(self, procedure):
        """Checks that a procedure loses no message, denies the producer nothing, and causes no long pause."""
        self.sends_more()
        first = max(index for index, send in enumerate(self.sends()) if send.is_acknowledged)
        yield
        self.sends_more()

        sends = self.sends()[first:]
        errors = [send.text for send in sends if not send.is_acknowledged]
        acknowledged = [send for send in sends if send.is_acknowledged]
        pause_s = max(later.time_ms - earlier.time_ms for earlier, later in itertools.pairwise(acknowledged)) / 1000
        summary = f"{procedure}: {len(errors)} of {len(sends)} sends failed, longest pause {pause_s:.1f} s"
        assert pause_s <= PAUSE_MAX_S, f"{summary}: {errors[-3:]}"
        assert not [error for error in errors if re.search(DENIED, error)], f"{summary}: {errors}"

        self.check_none_lost()
        delays = [f"{group}: longest delay {self.await_deliveries(group, acknowledged):.1f} s" for group in CONSUMER_GROUPS]
        print(summary, *delays, *errors[:3], sep="\n  ", flush=True)

    def await_deliveries(self, group, sends):
        """Returns the longest time from a send's acknowledgment to its delivery, in seconds."""
        numbers = {send.number for send in sends}
        until_delivered(f"the group {group} has all messages", lambda: numbers <= self.deliveries(group).keys())
        times_ms = self.deliveries(group)
        return max(times_ms[send.number] - send.time_ms for send in sends) / 1000

    def sends_more(self):
        before = len(self.acknowledged())
        self.chart.node.until("more sends are acknowledged", lambda: len(self.acknowledged()) >= before + 3)

    def check_none_lost(self):
        """Returns the numbers that it has checked."""
        acknowledged = self.acknowledged()
        missing = acknowledged - self.consumed

        def has_all():
            # A name server with an outdated route can send the reader to a slave that lags.
            reader = self.chart.node.pods[TOOLS].exec("raptormq recv Orders --from first --no-follow")
            missing.difference_update(re.findall(r"order (\d+)", reader.output))
            return not missing

        try:
            self.chart.node.until("all messages are read", has_all)
        finally:
            assert not missing, f"acknowledged and not stored: {sorted(missing)}"
        return acknowledged


def lint(chart):
    chart.helm("lint", "--strict", CHART)
    assert f"\nversion: {VERSION}\nappVersion: {VERSION}\n" in (CHART / "Chart.yaml").read_text(), "update Chart.yaml"


def bad_values(chart):
    def with_bucket(second_config: Json) -> Json:
        groups = [{"name": "a"}, {"name": "b", "config": second_config}]
        return {"broker": {"config": {"tieredStoreUrl": "s3://bucket/a"}, "groups": groups}}

    for config in [{"tieredStoreUrl": "s3://bucket/b"}, {"tieredStoreEndpoint": "http://b"}, {"tieredStorageLevel": "DISABLE"}]:
        chart.helm("template", "test", CHART, values=with_bucket(config))
    own_volumes = {"config": {"tieredStoreUrl": "file:///data/tier"}, "replicas": 1, "groups": [{"name": "a"}, {"name": "b"}]}
    chart.helm("template", "test", CHART, values={"broker": own_volumes})
    # These values have no effect, and cause a warning.
    for service in [
        {"type": "NodePort", "ports": [{"name": "metrics", "nodePort": 30080}]},
        {"type": "NodePort", "ports": [{"name": "grpc", "port": 30080}, {"port": 30080}]},
        {"type": "NodePort", "ports": {"grpc": 30080}},
        {"ports": [{"name": "grpc", "nodePort": 30080}]},
        {"selector": {"port": 30080}},
    ]:
        output = chart.helm("install", "test", CHART, "--dry-run=client", values={"proxy": {"service": service}})
        assert "WARNING: proxy.service." in output and ": 30080" not in output, service
    for values, reason in [
        ({"controller": {"replicas": 2}}, "'/controller/replicas': value must be one of 1, 3, 5"),
        ({"broker": {"replica": 3}}, "'replica' not allowed"),
        ({"broker": {"groups": [{"name": "Broker_A"}]}}, "'/broker/groups/0/name'"),
        ({"broker": {"groups": [{"name": "a"}, {"name": "a"}]}}, "the name a is already used"),
        ({"broker": {"config": {"haSharedSecret": "x"}}}, "name that in broker.configSecret"),
        ({"broker": {"config": {"listenPort": 1}}}, "broker.config.listenPort is set by the chart"),
        ({"fullnameOverride": "x" * 50}, "set a shorter fullnameOverride"),
        (with_bucket({}), "a and b have the same tieredStoreUrl"),
        (with_bucket({"tieredStoreUrl": "s3://bucket/a/"}), "a and b have the same tieredStoreUrl"),
        ({"broker": {"retiredGroups": ["broker-a"]}}, "broker-a is in both"),
        ({"broker": {"maintenancePods": ["broker-a-0"]}}, "expected one of test-raptormq-broker-a-0, test-raptormq-broker-a-1"),
    ]:
        chart.rejects(values, reason)


def pod_options(chart):
    """The API server accepts the optional parts of the templates, and rejects a pod that is not restricted."""
    pod = {
        "labels": {"team": "shop"},
        "annotations": {"owner": "shop"},
        "antiAffinity": "required",
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"operator": "Exists"}],
        "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
        "extraEnv": [{"name": "TZ", "value": "UTC"}],
        "extraVolumes": [{"name": "tls", "secret": {"secretName": "tls"}}],
        "extraVolumeMounts": [{"name": "tls", "mountPath": "/tls"}],
        # Nothing runs, because this account does not exist.
        "serviceAccountName": "absent",
    }
    ports = [{"name": "remoting", "port": 8080, "nodePort": 30080}]
    values = {
        "auth": {"existingSecret": "absent"},
        "image": {"pullSecrets": [{"name": "registry"}]},
        "pod": pod,
        "broker": {"groups": [{"name": "a", "persistence": {"storageClass": "fast"}, "pod": {"antiAffinity": "none"}}]},
        "proxy": {"service": {"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.0/8"], "ports": ports}},
        "console": {
            "pod": {"containerSecurityContext": {"allowPrivilegeEscalation": True}},
            "service": {"type": "NodePort", "ports": [{"name": "http", "nodePort": 30082}]},
        },
    }
    helm = chart.kubernetes.helm("install", "options", CHART, values=values)
    warnings = re.findall("Warning:.*", helm.output)
    assert helm.status == 0 and len(warnings) == 1 and re.search("PodSecurity.*console", warnings[0]), helm.ending()
    specs = {name: item["spec"]["template"]["spec"] for name, item in chart.kubernetes.items("statefulsets").items()}
    broker, controller = specs["options-raptormq-a"], specs["options-raptormq-controller"]
    assert "affinity" not in broker and broker["nodeSelector"] == pod["nodeSelector"]
    [term] = controller["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert term["labelSelector"] == controller["topologySpreadConstraints"][0]["labelSelector"]
    assert broker["terminationGracePeriodSeconds"] == 65
    # The other cases lower these delays, which must outlast a DNS cache of 30 s.
    for name in ["options-raptormq-controller", "options-raptormq-namesrv"]:
        assert specs[name]["containers"][0]["readinessProbe"]["initialDelaySeconds"] > 30
    budgets = chart.kubernetes.items("poddisruptionbudgets").values()
    policies = {(budget["metadata"]["name"].endswith("-a"), budget["spec"]["unhealthyPodEvictionPolicy"]) for budget in budgets}
    assert policies == {(True, "IfHealthyBudget"), (False, "AlwaysAllow")}
    services = chart.kubernetes.items("services").values()
    node_ports = {(port["name"], port.get("nodePort")) for service in services for port in service["spec"]["ports"]}
    assert {("remoting", 30080), ("http", 30082)} <= node_ports
    chart.helm("uninstall", "options", "--wait")


def manual(chart: Chart) -> None:
    """The manual's commands and values keep the groups and the image, and incomplete values are rejected."""
    page = MANUAL.read_text()
    image, production, rotation = map(textwrap.dedent, re.findall(r"```yaml\n(.*?)```", page, re.DOTALL))
    install, upgrade = re.findall("^helm (.*)", page, re.MULTILINE)
    file = chart.job.directory / "values.yaml"

    def run(command: str, values: str) -> Process:
        file.write_text(values)
        words = [file if word == file.name else word for word in command.split() if word != "--wait"]
        # No pod is created without its account, and `cluster` needs the Prometheus Operator's CRD to be absent.
        return chart.kubernetes.helm(*words, "--set=pod.serviceAccountName=absent,serviceMonitor.enabled=false")

    complete = image + production
    for command, auth in [(install, ""), *((upgrade, step) for step in rotation.split("---\n"))]:
        helm = run(command, complete + auth)
        assert helm.status == 0, helm.ending()
        workloads = chart.kubernetes.items("statefulsets")
        images = {item["spec"]["template"]["spec"]["containers"][0]["image"] for item in workloads.values()}
        assert images == {"REGISTRY/raptormq:TAG"} and "mq-raptormq-broker-b" in workloads
    for values, reason in [
        (production, "would replace REGISTRY/raptormq:TAG"),
        (production + "image: {repository: REGISTRY/raptormq}", "would replace REGISTRY/raptormq:TAG"),
        (image, "lacks the installed group broker-b"),
        (complete + "clusterName: Other", "set it to DefaultCluster"),
        (complete + "fullnameOverride: other", "set it to mq-raptormq\n"),
    ]:
        helm = run(upgrade, values)
        assert helm.status == 1 and reason in helm.output, helm.ending()
    chart.helm("uninstall", "mq", "--wait")


def start_application(chart, notes):
    # The commands of the notes. The topic is only on broker-a, so that a send cannot avoid its failover.
    commands = re.findall(r"exec (\S+) -- (.*)", notes)
    assert len(commands) == 3, notes
    changes = {
        "topic create Orders": "topic create Orders --broker broker-a",
        "raptormq user create shop": "echo shop-password | raptormq user create shop --password-stdin",
        # The notes of release 1.0.0.
        "updateTopic -c DefaultCluster": f"updateTopic -b {chart.master_address()}",
        "PASSWORD": "shop-password",
    }
    for pod, command in commands:
        for printed, here in changes.items():
            command = command.replace(printed, here)
        chart.eventually(pod, command)
    for group in CONSUMER_GROUPS:
        chart.mqadmin(f"grantRole -c DefaultCluster -u shop -r consumer -t Orders -g {group}")

    application = Application(chart)
    application.sends_more()
    return application


def cluster(chart):
    application = start_application(chart, chart.deploy(VALUES))
    passwords = chart.passwords()
    check_access(chart, passwords)
    change = "mqadmin updateBrokerConfig -b 127.0.0.1:10911 -k fileReservedTime -v 7d"
    chart.eventually(TOOLS, f"{change} 2>&1 | grep 'only until the next start.*Helm'")
    for pod in ["mq-broker-a-0", "mq-broker-a-1"]:
        chart.node.pods[pod].sh("raptormq doctor")
    with application.is_undisturbed("kill the master"):
        chart.node.kill(chart.master())
        chart.node.until("the killed broker is ready", chart.is_rolled_out)
    fail_over(chart, application)
    add_service_monitor(chart)
    with application.is_undisturbed("add a group"):
        add_group(chart, application)
    with application.is_undisturbed("remove a group"):
        remove_group(chart, application)
    with application.is_undisturbed("stop a broker for maintenance"):
        maintain(chart, "mq-broker-a-0")
    with application.is_undisturbed("drain a node"):
        drain_node(chart)
    chart.console_shows("mq-console-0", passwords["console-password"], "Orders")
    values = VALUES
    if IS_LONG:
        with application.is_undisturbed("rotate the secrets"):
            values = VALUES | {"auth": switch_secrets(chart)}
    # To save a rollout, this is also the last one of the rotation.
    with application.is_undisturbed("upgrade"):
        upgrade(chart, values)
        if IS_LONG:
            retire_secrets(chart, passwords)
    chart.host.output("pkill", "-f", "Rollouts")
    chart.uninstall()
    assert chart.passwords() == passwords


def check_access(chart, passwords):
    def is_rejected(command):
        unsigned = chart.on_node(command)
        assert unsigned.status == 1, unsigned.ending()
        return re.search(DENIED, unsigned.output)

    for command in [
        f"send -n mq-proxy.{DOMAIN}:8080 Orders unsigned",
        f"send -n mq-namesrv.{DOMAIN}:9876 Orders unsigned",
        f"admin wipeWritePerm -n mq-namesrv.{DOMAIN}:9876 -b broker-a",
        f"admin updateControllerConfig -a mq-controller-headless.{DOMAIN}:9878 -k enableElectUncleanMaster -v true",
    ]:
        chart.node.until(f"{command} is rejected", partial(is_rejected, command))
    chart.node.pods[TOOLS].sh("grep -x haTlsMode=enforcing /run/raptormq/conf/broker.properties")
    visible = json.dumps([chart.kubernetes.items("configmaps"), chart.kubernetes.items("pods")])
    for pod in chart.node.pods.values():
        visible += pod.sh("test ! -w /home/rocketmq; cat /proc/1/cmdline /proc/1/environ")
        visible += pod.process.output
    assert not [key for key, password in passwords.items() if password in visible]


def fail_over(chart, application):
    node, old = chart.node, chart.master()
    address, identity = node.pods[old].address, node.pods[old].sh("cat /data/store/brokerIdentity")
    node.set_cordoned(True)
    node.crash(old)
    new = chart.master(other_than=old)
    application.sends_more()
    application.check_none_lost()

    budget = "poddisruptionbudgets/mq-broker-a"
    node.until("the budget is used up", lambda: chart.kubernetes.call("GET", budget)["status"]["currentHealthy"] == 1)
    assert not chart.evict(new)
    check_upgrade_without(chart, old)

    node.set_cordoned(False)
    node.until(f"{old} is back", chart.is_rolled_out)
    assert node.pods[old].address != address
    assert node.pods[old].sh("cat /data/store/brokerIdentity") == identity
    # A ready slave can take over.
    node.set_cordoned(True)
    node.crash(new)
    assert chart.master(other_than=new) == old
    application.sends_more()
    check_upgrade_without(chart, new)
    node.set_cordoned(False)
    node.until(f"{new} is back", chart.is_rolled_out)


def check_upgrade_without(chart, pod):
    """While one pod of broker-a is down, an upgrade is rejected only if it would stop the other."""
    chart.settle()
    dry_run = partial(chart.helm, "upgrade", "test", CHART, "--dry-run=server", "--hide-secret")
    values = with_config(VALUES, ["broker"], {"connectionsMax": 1000})
    if pod == "mq-broker-a-0":
        chart.rejects(values, f"would stop the pod mq-broker-a-1 while {pod} is not ready", command="upgrade")
        dry_run(values=VALUES)
        values["allowUnreadyPods"] = True
    dry_run(values=values)


def with_config(values, components, config):
    return values | {name: values[name] | {"config": values[name].get("config", {}) | config} for name in components}


def add_service_monitor(chart):
    kubernetes, before = chart.kubernetes, chart.addresses()
    values = VALUES | {"serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}}}
    chart.rejects(values, "requires the Prometheus Operator's CRDs", command="upgrade")
    kubernetes.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", SERVICE_MONITOR_CRD)
    chart.node.until("the CRD is served", lambda: "monitoring.coreos.com" in kubernetes.request("GET", "/apis")[1])
    chart.deploy(values)
    assert chart.addresses() == before, "an upgrade that changes no pod has restarted one"

    [monitor] = kubernetes.items("servicemonitors").values()
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    selector, [endpoint] = monitor["spec"]["selector"]["matchLabels"], monitor["spec"]["endpoints"]
    targets = {
        target["targetRef"]["name"]
        for endpoints in kubernetes.items("endpointslices").values()
        if selector.items() <= endpoints["metadata"]["labels"].items() and endpoints["ports"]
        for target in endpoints["endpoints"]
    }
    assert targets == {name for name in before if re.match("mq-(controller|broker|proxy)", name)}
    for name in targets:
        status, page = chart.node.pods[name].get(endpoint["port"], "/metrics")
        assert status == HTTPStatus.OK and "# TYPE r" in page, f"{name}: {status} {page}"


def add_group(chart, application):
    """The new name sorts first, which must not make the proxies take their users from this group."""
    before = chart.addresses()
    chart.mqadmin("updateTopic -c DefaultCluster -t Everywhere")

    chart.deploy(VALUES | {"broker": VALUES["broker"] | {"groups": [*VALUES["broker"]["groups"], {"name": "added"}]}})
    assert before.items() <= chart.addresses().items(), "adding a group has restarted a pod"
    new = chart.master_address("added")
    # An unknown user makes a proxy fetch the users at once.
    for name, address in before.items():
        if name.startswith("mq-proxy"):
            assert chart.on_node(f"send -n {address}:8080 --access-key nobody Orders a").status == 1
    application.sends_more()

    chart.host.output("bash", "-ec", command_to_add_group())
    chart.eventually(TOOLS, "mqadmin topicRoute -t Everywhere | grep added")
    # This topic was only on broker-a, so it stays there.
    chart.mqadmin(f"updateTopic -b {new} -t Orders")
    chart.node.until("the group gets messages", lambda: any(is_at_added(send) for send in application.sends()))


def command_to_add_group():
    """The manual's command, with this cluster's names."""
    section = MANUAL.read_text().partition("### Adding a broker group")[2].partition("\n### ")[0]
    for printed, here in {"-n mq ": f"-n {NAMESPACE} ", "mq-raptormq-": "mq-", "broker-b": "added"}.items():
        section = section.replace(printed, here)
    [block] = re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)
    return textwrap.dedent(block)


def is_at_added(send):
    return send.is_acknowledged and re.search(r"\badded\b", send.text)


def remove_group(chart, application):
    chart.mqadmin("wipeWritePerm -b added")
    # A change of master must not bring the producer back.
    chart.drain([chart.master("added")])
    first = len(application.sends())

    def has_moved():
        sends = application.sends()[first:][-60:]
        return len(sends) == 60 and not any(is_at_added(send) for send in sends)

    chart.node.until("the producer has left the group", has_moved)
    application.consumed = application.check_none_lost() & {send.number for send in application.sends() if is_at_added(send)}
    chart.eventually(TOOLS, "raptormq retire added --drain-only --quiet-seconds 1")
    chart.deploy(VALUES | {"broker": VALUES["broker"] | {"retiredGroups": ["added"]}})
    chart.eventually(TOOLS, "raptormq retire added")


def maintain(chart: Chart, pod: str) -> None:
    def restart_with(values: Json) -> None:
        old = chart.node.pods[pod]
        chart.helm("upgrade", "test", CHART, values=values)
        chart.kubernetes.call("DELETE", f"pods/{pod}")
        chart.node.until(f"{pod} is replaced", lambda: chart.node.pods.get(pod, old) is not old)

    chart.settle()
    others = {name: address for name, address in chart.addresses().items() if name != pod}
    restart_with(VALUES | {"broker": VALUES["broker"] | {"maintenancePods": [pod]}})
    container = chart.node.pods[pod].prints("stopped for maintenance")
    # The file `abort` exists while a broker runs.
    container.sh("test ! -e /data/store/abort; raptormq store check /data/store -c /run/raptormq/conf/broker.properties")
    probe = shlex.join(chart.node.pods[pod].spec["livenessProbe"]["exec"]["command"])
    container.sh(probe)
    # Without the mark of maintenance, a pod that has no broker is not alive.
    assert container.exec(f"ROCKETMQ_HOME=/tmp {probe}").status == 1
    chart.master(other_than=pod)
    restart_with(VALUES)
    chart.node.until(f"{pod} is back", chart.is_rolled_out)
    assert others.items() <= chart.addresses().items(), "maintenance has restarted another pod"


def drain_node(chart):
    """The worst case, in which one node has all pods."""
    chart.drain(list(chart.node.pods))


def switch_secrets(chart):
    """The first two rollouts of a rotation of all four secrets. Returns the value `auth` for the third."""
    chart.kubernetes.call("POST", "secrets", {"metadata": {"name": "mq-auth-2"}, "stringData": NEW_PASSWORDS})
    old, new = {"adminUser": "admin", "serverUser": "servers"}, {"adminUser": "admin-2", "serverUser": "servers-2"}
    for user, key in [("admin-2", "admin-password"), ("servers-2", "server-password")]:
        chart.eventually(TOOLS, f"echo {NEW_PASSWORDS[key]} | raptormq user create {user} --super --password-stdin")
    chart.deploy(VALUES | {"auth": {"alsoAccept": new | {"secret": "mq-auth-2"}}})
    new["existingSecret"] = "mq-auth-2"
    chart.deploy(VALUES | {"auth": new | {"alsoAccept": old | {"secret": "mq-auth"}}})
    return new


def upgrade(chart, values):
    """A changed setting replaces every pod, in all components at once."""
    before = chart.addresses()
    chart.settle()
    chart.rejects(values | {"controller": {"replicas": 1}}, "3 controllers are installed", command="upgrade")
    values = with_config(values, ["nameServer", "controller", "broker", "proxy"], {"connectionsMax": 1000})
    values["console"] = {"config": {"rocketmq.config.timeoutMillis": 30_000}}
    chart.deploy(values)
    assert not set(before.values()) & set(chart.addresses().values())


def retire_secrets(chart, old_passwords):
    for user in ["admin", "servers"]:
        chart.eventually(TOOLS, f"raptormq user delete {user} --yes")
    for name, pod in chart.node.pods.items():
        settings = pod.sh("cat $ROCKETMQ_HOME/conf/*")
        assert not [key for key, password in old_passwords.items() if password in settings], name
    chart.console_shows("mq-console-0", NEW_PASSWORDS["console-password"], "Orders")
    status, _ = chart.node.pods["mq-console-0"].get("http", "/api/v1/topics", login(old_passwords["console-password"]))
    assert status == HTTPStatus.UNAUTHORIZED


def own_secrets(chart):
    """The smallest cluster, with passwords that need escaping in JSON, in properties files and in the shell."""
    passwords = {key: f"""{key} "a\\b' #$HOME,`x`&密""" for key in SECRET_KEYS}
    files = {key: f"{password}\n" for key, password in passwords.items()}
    chart.kubernetes.call("POST", "secrets", {"metadata": {"name": "own"}, "stringData": files})
    chart.kubernetes.call("POST", "secrets", {"metadata": {"name": "settings"}, "stringData": {"fileReservedTime": "99"}})
    one = {"replicas": 1}
    values = {
        "fullnameOverride": "small",
        "auth": {"existingSecret": "own"},
        "nameServer": one | SHORT_DELAY | {"persistence": {"enabled": False}},
        "controller": one | SHORT_DELAY,
        "broker": one | {"config": BROKER_CONFIG | {"forwardSendsOnStopMillis": 0}, "configSecret": "settings"},
        "proxy": one,
    }
    assert "WARNING: broker-a has one replica" in chart.deploy(values)
    assert "small-auth" not in chart.kubernetes.items("secrets")
    broker, send = "small-broker-a-0", f"raptormq send -n small-proxy.{DOMAIN}:8080"
    chart.eventually(broker, "raptormq admin updateTopic -c DefaultCluster -t Small")
    chart.eventually(broker, "mqadmin getBrokerConfig -c DefaultCluster | grep 'fileReservedTime *= *99'")
    chart.eventually(broker, f"RAPTORMQ_SECRET_KEY={shlex.quote(passwords['admin-password'])} {send} --access-key admin Small a")
    chart.console_shows("small-console-0", passwords["console-password"], "Small")
    grow_and_open(chart, values)
    chart.uninstall()


def grow_and_open(chart, values):
    """Goes from one controller to three as docs/operating/kubernetes.md describes, and turns off access control."""
    broker = "small-broker-a-0"
    address = [f"small-controller-{number}.small-controller-headless.{DOMAIN}:9878" for number in range(3)]
    values = values | {"controller": SHORT_DELAY | {"replicas": 3}, "auth": {"existingSecret": "own", "enabled": False}}
    before = chart.node.pods[broker]
    chart.helm("upgrade", "test", CHART, values=values)
    chart.node.until("the broker is replaced", lambda: chart.node.pods.get(broker, before) is not before)
    for number in [1, 2]:
        chart.eventually(broker, f"raptormq controllers add -a {address[0]} --id n{number} --address {address[number]}")
    chart.node.until("the rollout is complete", chart.is_rolled_out)
    chart.eventually("small-console-0", f"raptormq send -n small-proxy.{DOMAIN}:8080 Small unsigned")
