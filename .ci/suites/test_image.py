"""The image, unpacked by umoci and started with the commands, variables and mounts that users of apache/rocketmq give it."""

import os
import re
import shlex
from functools import cached_property

import pytest
from runner import RAPTORMQ, ROOT, grpc
from runner.bridge import HOST, Bridge, inside
from runner.cluster import NO_FAST_FAILURE, properties
from runner.container import Container, Root
from runner.image import UnpackedImage
from runner.kits import java
from runner.machine import until

COMPRESSED_BYTES_MAX = 40_000_000
CURL_CANNOT_CONNECT = 7
NAMESRV = "rmqnamesrv:9876"
# Queries the proxy's gRPC health service; the response ends with SERVING.
GRPC_CHECK = r"""printf '\0\0\0\0\0' | curl -s --noproxy '*' --http2-prior-knowledge -H content-type:application/grpc \
  --data-binary @- http://127.0.0.1:8081/grpc.health.v1.Health/Check | od -An -tx1 | grep '08 01$'"""


@pytest.mark.job(cores=0.5, minutes=1.5, needs=["binary", "kits"])
def test_image(job):
    """The image works with the manual's commands, mounts and port mappings."""
    image = Image(job)
    of_rocketmq = [quick_start, compose, chart, operator, operator_controllers, in_testcontainers, old_version, other_users]
    cases = {case.__name__: case for case in [contents, *of_rocketmq, standalone, standalone_on_lan, bridged_cluster, size]}
    for name in job.cases or cases:
        cases[name](image)
        job.result.passed += 1


class Image(UnpackedImage):
    def __init__(self, job):
        super().__init__(job, gzip_level=1)
        self.health = shlex.join(self.config["Healthcheck"]["Test"][1:])

    @cached_property
    def bridge(self):
        return Bridge(self.job)

    def run(self, name, command, mounts=None, user=None, network="", **env):
        """Like `docker run`. A mount is a directory, or the contents of a file owned by root."""
        setup = []
        for at, source in (mounts or {}).items():
            if isinstance(source, str):
                text, source = source, self.job.directory / f"{name}-{os.path.basename(at)}"
                source.write_text(text)
            setup.append(shlex.join(["volume", str(source), at]))
        uid = int(self.config["User"].split(":")[0]) if user is None else user
        users = [line.split(":") for line in (self.directory / "etc/passwd").read_text().splitlines()]
        home = next((fields[5] for fields in users if fields[2] == str(uid)), "/")
        variables = [f"HOME={home}", *self.config["Env"], *properties(env).splitlines()]
        root = Root(self.directory, uid, self.config["WorkingDir"], variables, network)
        return Container(self.job, name, root, self.config["Entrypoint"] + shlex.split(command), "\n".join(setup))

    def expect_route(self, namespace, namesrv, *brokers):
        """Waits until a client in the namespace is sent to exactly these addresses."""

        def is_routed():
            output = self.job.run(
                "route", *inside(namespace), RAPTORMQ, "admin", "topicRoute", "-t", "TBW102", "-n", namesrv
            ).output
            return set(re.findall(r"[\d.]+:\d{5}", output)) == set(brokers)

        until(f"{namespace or 'the host'} is sent to {brokers}", is_routed)

    def java_client(self, namespace, namesrv, cases):
        kit = [*java(self.job.directory, "java-5.3.3"), "kit.Kit", "--namesrv", namesrv, "--case", cases]
        return self.job.start("java-client", *inside(namespace), *kit)

    def volume(self, name, owner=3000):
        directory = self.job.directory / f"ours-volume-{name}"
        directory.mkdir()
        os.chown(directory, owner, owner)
        return directory


def round_trip_message(container, through=NAMESRV):
    container.eventually(f"sh mqadmin updatetopic -n {NAMESRV} -t TestTopic -c DefaultCluster | grep success")
    container.eventually(f"raptormq send -n {through} TestTopic hello")
    container.eventually(f"raptormq recv -n {NAMESRV} TestTopic --from first --no-follow | grep hello")


def size(image):
    assert image.archive.stat().st_size <= COMPRESSED_BYTES_MAX


def contents(image):
    idle = image.run("idle", "tail -f /dev/null")
    assert idle.sh("whoami; id -u; pwd").split() == ["rocketmq", "3000", "/home/rocketmq/rocketmq-5.3.3/bin"]
    idle.sh("nohup printenv HOME; touch /tmp/a ~/{store,logs,conf,DLedgerController}/a; test ! -w /usr/bin/raptormq")
    assert set(idle.sh("cd /usr/bin; find * -type l").split()) <= set(idle.sh("busybox --list").split())
    for name in ["LICENSE", "NOTICE", "THIRD-PARTY-LICENSES"]:
        assert idle.sh(f"cat /usr/share/licenses/raptormq/{name}") == (ROOT / name).read_text(), name
    idle.sh("sh -c 'words=(a b); test ${words[1]} = b'; test $(seq 2 | paste -sd,) = 1,2; getent hosts rmqnamesrv")
    idle.sh("curl --version; openssl req -x509 -newkey ed25519 -nodes -subj /CN=a -keyout /tmp/key -out /tmp/certificate")
    idle.sh("for package in $(ls /var/lib/dpkg/status.d); do test -s /usr/share/doc/$package/copyright; done")
    assert idle.exec(image.health).status == 1
    assert "no JVM" in idle.exec("java -jar app.jar").output
    idle.kill()
    assert image.run("no-command", "").prints("Specify a role").ended() == 2
    rejected = image.job.run("no-binary", *image.build, "README.md", image.job.directory / "no.tar")
    assert rejected.status == 1 and "not a Linux executable" in rejected.output


def quick_start(image):
    namesrv = image.run("rmqnamesrv", "sh mqnamesrv").prints("The Name Server boot success.")
    conf, store = "/home/rocketmq/rocketmq-5.3.0/conf/broker.conf", image.volume("quick-start")
    mounts = {conf: "brokerIP1=127.0.0.1\n" + properties(NO_FAST_FAILURE), "/home/rocketmq/store": store}
    broker = image.run("rmqbroker", f"sh mqbroker --enable-proxy -c {conf}", mounts, NAMESRV_ADDR=NAMESRV)
    broker.eventually("grep '127.0.0.1:10911] boot success' /home/rocketmq/logs/rocketmqlogs/proxy.log")
    broker.eventually(image.health)
    image.tool("sh", "-c", GRPC_CHECK)
    round_trip_message(broker)
    broker.eventually("sh tools.sh org.apache.rocketmq.example.quickstart.Producer | grep -c SEND_OK")
    broker.stop()
    assert not (store / "abort").exists()
    broker = image.run("replaced", "broker --enable-proxy -c ../conf/broker.conf", mounts, NAMESRV_ADDR=NAMESRV)
    broker.eventually(image.health)
    broker.sh(f"head -c 9999 ~/store/commitlog/0*0 | grep -q hello; cmp {conf} ../conf/broker.conf")
    broker.exec("sh mqshutdown proxy")
    assert broker.ended() == 0
    namesrv.stop()


def compose(image):
    """`depends_on` waits for no port, so the services are started in the worst order."""
    services = [image.run(f"compose-{role}", f"sh mq{role}", NAMESRV_ADDR=NAMESRV) for role in ["proxy", "broker"]]
    early = services[1].prints("boot success").exec(f"{image.health} --timeout 60")
    assert early.status == 1 and "not ready" in early.output, early.ending()
    services.append(image.run("compose-namesrv", "sh mqnamesrv"))
    services.append(image.run("compose-console", "--port 8082", NODE_ROLE="console", NAMESRV_ADDR=NAMESRV))
    for service, port in zip(services, [8081, 10911, 9876, 8082], strict=True):
        service.eventually(image.health)
        service.sh(f"sh -c 'nc -z localhost {port}'; sh -c ': > /dev/tcp/localhost/{port}'")
    services[1].sh("ps -ef | grep -v grep | grep mqbroker | grep org.apache.rocketmq.broker.BrokerStartup")
    services[3].sh("curl -fsS http://localhost:8082/healthz")
    round_trip_message(services[1], through="127.0.0.1:8080")
    for service in services:
        service.stop()


def chart(image):
    """The chart mounts a bash script that looks for a JVM, writes a file to the home directory, and calls `java`."""
    script = """java -version
        readlink -f "$(which java)" | grep -E '/bin/java$'
        which javac
        cp /etc/rocketmq/broker-base.conf ~/broker.conf
        sed -i /^brokerName/d ~/broker.conf
        echo "brokerName = broker-g${HOSTNAME##*-}" >> ~/broker.conf
        java -server -XX:+UseG1GC -Xms1g -Drocketmq.namesrv.addr=rmqnamesrv:9876 -cp ".:$ROCKETMQ_HOME/lib/*:" "$@"
    """
    mounts = {"/start.sh": script, "/etc/rocketmq/broker-base.conf": "brokerName = base\n", "/etc/rocketmq/proxy.json": "{}"}
    mounts["/etc/rocketmq/broker-base.conf"] += "enableControllerMode = true\ncontrollerAddr = 127.0.0.1:9878\n"
    roles = {
        "namesrv": "",
        "controller": "-c ../conf/controller/controller-standalone.conf",
        "broker": "-c /home/rocketmq/broker.conf",
        "proxy": "-pc /etc/rocketmq/proxy.json",
    }
    pods = {}
    for role, options in roles.items():
        command = f"bash -e /start.sh org.apache.rocketmq.{role}.{role.title()}Startup {options}"
        pods[role] = image.run(f"chart-{role}-7", command, mounts)
        pods[role].eventually(image.health)
    pods["broker"].prints("The broker[broker-g7, 192.0.2.9:10911] boot success")
    round_trip_message(pods["broker"], through="127.0.0.1:8080")
    for role, pod in reversed(pods.items()):
        pod.exec(f"./mqshutdown {role}")
        assert pod.ended() == 0


def operator(image):
    def broker(name, number, port, hook_wait_s=0, owner=3000):
        pod, common = f"{name}-{number}", f"brokerName = common\nbrokerRole=ASYNC_MASTER\nlistenPort={port}"
        mounts = {f"/root/{part}": image.volume(f"{pod}-{part}", owner) for part in ["logs", "store"]}
        mounts["/root/rocketmq/broker/conf/broker-common.conf"] = common
        env = {"BROKER_CLUSTER_NAME": "DefaultCluster", "BROKER_NAME": name, "BROKER_ID": number, "POD_IP": "192.0.2.9"}
        return image.run(pod, "", mounts, NAMESRV_ADDR=NAMESRV, OPERATOR_HOOK_WAIT_SECONDS=hook_wait_s, **env)

    assert broker("foreign-volume", 0, 10911, owner=0).prints("fsGroup: 3000").ended() == 1
    namesrv = image.run("name-service", "", {"/root/logs": image.volume("name-service")})
    namesrv.eventually("grep 'boot success' /root/logs/rocketmqlogs/namesrv.log")
    master = broker("broker-0", 0, 10911).prints("boot success")
    round_trip_message(master)
    slave = broker("broker-0", 1, 11911)
    slave.eventually("head -c 9999 /root/store/commitlog/0*0 | grep -q hello")
    master.eventually("sh mqadmin updateSubGroup -b localhost:10911 -g billing | grep success")
    master.eventually("sh mqadmin updateBrokerConfig -b localhost:10911 -k fileReservedTime -v 7d 2>&1 | grep 'only until'")
    # Scaling out: the hook of the new pod echoes what `cat` printed in an old one.
    hook = ["mkdir -p /root/store/config", "chmod a+rw /root/store/config"]
    for file, name in {"topics": "TestTopic", "subscriptionGroup": "billing"}.items():
        master.eventually(f"grep {name} /root/store/config/{file}.json")
        text = master.sh(f"cat /root/store/config/{file}.json").replace('"', '\\"')
        hook.append(f'echo -e "{text}" > /root/store/config/{file}.json')
    added = broker("broker-1", 0, 12911, hook_wait_s=600)
    added.sh(" && ".join(hook))
    added.eventually("sh mqadmin topicRoute -t TestTopic | grep 192.0.2.9:12911")
    added.eventually("sh mqadmin getConsumerConfig -g billing | grep broker-1")
    for pod in [added, slave, master, namesrv]:
        pod.stop()


def operator_controllers(image):
    """The operator describes a controller only by variables, and gives brokers one address for all controllers."""

    def pod(name, mounts=None, **env):
        volumes = {f"/root/{part}": image.volume(f"{name}-{part}") for part in ["logs", "store"]}
        return image.run(name, "", volumes | (mounts or {}), **env)

    def broker(number):
        common = {"/root/rocketmq/broker/conf/broker-common.conf": f"listenPort={10911 + 1000 * number}"}
        env = {"BROKER_CLUSTER_NAME": "DefaultCluster", "BROKER_NAME": "elected", "BROKER_ID": number, "POD_IP": "192.0.2.9"}
        env |= {"enableControllerMode": "true", "controllerAddr": "127.0.0.1:9878", "NAMESRV_ADDR": NAMESRV}
        started = pod(f"elected-{number}", common, OPERATOR_HOOK_WAIT_SECONDS=0, **env)
        started.eventually(image.health)
        return started

    group = {"controllerDLegerGroup": "ControllerGroup-controller", "controllerStorePath": "/root/store"}
    group["controllerDLegerPeers"] = ";".join(f"controller{number}-localhost:{9878 + number}" for number in range(3))
    controllers = [pod(f"controller-{number}", MY_POD_NAME=f"controller-{number}", **group) for number in range(3)]
    namesrv = pod("elected-name-service")
    master, slave = broker(0), broker(1)
    round_trip_message(master)
    controllers[0].sh("grep 'boot success' /root/logs/rocketmqlogs/controller.log; ls /root/store/*")
    master.kill()
    slave.eventually("sh mqadmin topicRoute -t TestTopic | grep '0\"\\?: *\"192.0.2.9:11911'")
    slave.eventually("raptormq recv TestTopic --from first --no-follow | grep hello")
    for server in [slave, namesrv, *controllers]:
        server.stop()


def in_testcontainers(image):
    both = image.run("testcontainers", "sh -c '#!/bin/bash\n./mqnamesrv &\n./mqbroker -n localhost:9876'")
    both.eventually("./mqadmin clusterList -n localhost:9876 | grep :10911")
    both.eventually(f"test $({image.health} | grep -c ': ready') = 2")
    for key, value in {"brokerIP1": "localhost", "listenPort": 29011, "brokerPermission": 6}.items():
        both.eventually(f"./mqadmin updateBrokerConfig -b localhost:10911 -k {key} -v {value} | grep success")
    both.eventually("./mqadmin topicRoute -n localhost:9876 -t TBW102 | grep localhost:29011")
    # The mapped port.
    both.sh("busybox nc -ll -p 29011 -e nc 127.0.0.1 10911 &")
    round_trip_message(both)
    both.stop()


def old_version(image):
    for number, home in enumerate(["/home/rocketmq/rocketmq-4.8.0", "/opt/rocketmq-4.4.0"]):
        conf = {f"{home}/conf/broker.conf": "deleteWhen=23\n"}
        assert image.run(f"old-{number}", "sh mqbroker -c ../conf/broker.conf -p", conf).prints("deleteWhen=23").ended() == 0


def other_users(image):
    """Root has RocketMQ's store, unless the container was set up for version 0.2.0, where every user had the same home."""
    empty, used = image.volume("empty"), image.volume("used")
    (used / "commitlog").mkdir()
    (used / f"commitlog/{0:020}").write_bytes(bytes(4096))
    usual, released = "/root/store", "/home/rocketmq/store"
    for number, (user, mounts, store) in enumerate(
        [
            (0, {}, usual),
            (0, {usual: empty}, usual),
            (0, {released: empty}, released),
            (0, {usual: empty, released: used}, released),
            (1000, {}, released),
        ]
    ):
        assert image.run(f"user-{number}", "raptormq broker -p", mounts, user).prints(f"storePathRootDir={store}\n").ended() == 0
    broker = image.run("as-root", "sh mqbroker", {released: empty}, 0).prints(f"using the store {released} instead of {usual}")
    broker.prints("boot success").stop()
    assert (empty / "config").is_dir()


def standalone(image):
    """The line of docs/operating/install.md, with other host ports wherever the protocol allows them."""
    job, bridge = image.job, image.bridge
    address, _ = bridge.attach("raptormq"), bridge.attach("neighbor")
    mounts = {"/home/rocketmq/store": image.volume("standalone"), "/patient.conf": properties(NO_FAST_FAILURE)}
    server = image.run("standalone", "standalone -c /patient.conf --insecure", mounts, network="raptormq")
    server.prints("Console: http://127.0.0.1:8082/").eventually(image.health)
    ports = {19876: 9876, 10911: 10911, 18081: 8081, 18082: 8082}
    proxies = [bridge.publish_by_proxy(host_port, address, port) for host_port, port in ports.items()]
    image.expect_route("", "127.0.0.1:19876", "127.0.0.1:10911")
    image.expect_route("neighbor", f"{address}:9876", f"{address}:10911")
    job.count(image.java_client("", "127.0.0.1:19876", "query"))
    job.count(image.java_client("neighbor", f"{address}:9876", "normal"))
    server.eventually("sh mqadmin updateTopic -n localhost:9876 -c DefaultCluster -t KitNormal_mapped | grep success")
    job.count(
        job.start("grpc-client", *grpc.PROGRAMS["python"], "--proxy", "127.0.0.1:18081", "--suffix", "mapped", "--case", "normal")
    )
    topics = ["curl", "-sS", "--noproxy", "*", "http://127.0.0.1:18082/api/v1/topics"]
    until("the console lists the topic", lambda: "KitNormal_mapped" in job.run("curl", *topics).output)
    server.eventually("raptormq send Orders persisted")
    server.stop()
    for proxy in proxies:
        proxy.stop()

    # A new container with the same volume, DNAT, and no flag for the console.
    server = image.run("standalone-again", "", mounts, network="raptormq", NODE_ROLE="standalone").prints("add --login")
    for host_port, port in ports.items():
        bridge.publish_by_dnat(host_port, address, port)
    image.expect_route("", "127.0.0.1:19876", "127.0.0.1:10911")
    read = [RAPTORMQ, "recv", "-n", "127.0.0.1:19876", "Orders", "--from", "first", "--no-follow"]
    until("the host reads the old message", lambda: "persisted" in job.run("recv", *read).output)
    assert job.run("curl", *topics).status == CURL_CANNOT_CONNECT
    server.stop()
    bridge.unpublish_dnat()

    server = image.run("standalone-plain", "raptormq standalone", mounts, network="raptormq").prints("Console: ")
    server.eventually("raptormq recv Orders --from first --no-follow | grep persisted")
    server.stop()


def standalone_on_lan(image):
    """The name server cannot know the host's address, so other machines need --advertise."""
    bridge = image.bridge
    address, _ = bridge.attach("advertised"), bridge.attach("beside")
    bridge.add_machine("laptop")
    server = image.run("advertised", f"standalone --advertise {HOST} -o 10000", network="advertised").prints("Console: ")
    for port in [19876, 20911]:
        bridge.publish_by_dnat(port, address, port)
    for namespace, namesrv, broker in [("laptop", HOST, HOST), ("", "127.0.0.1", HOST), ("beside", address, address)]:
        image.expect_route(namespace, f"{namesrv}:19876", f"{broker}:20911")
        send = [*inside(namespace), RAPTORMQ, "send", "-n", f"{namesrv}:19876", "Orders", "hello"]
        until(f"{namespace or 'the host'} sends", lambda send=send: image.job.run("send", *send).status == 0)
    server.stop()
    bridge.unpublish_dnat()


def bridged_cluster(image):
    """Each role in its own container. The brokers advertise 127.0.0.1, which suits only the host."""
    bridge = image.bridge
    ips = {name: bridge.attach(name) for name in ["namesrv", "master", "slave", "proxy"]}
    namesrv = f"{ips['namesrv']}:9876"

    def run(name, role, **settings):
        command = f"{role} -c /server.conf" if settings else role
        return image.run(f"bridged-{name}", command, {"/server.conf": properties(settings)}, network=name, NAMESRV_ADDR=namesrv)

    name_server = run("namesrv", "namesrv", adaptBrokerAddress="true").prints("boot success")
    group = {"brokerName": "broker-a", "brokerIP1": "127.0.0.1", **NO_FAST_FAILURE}
    master = run("master", "broker", **group).prints("boot success")
    bridge.publish_by_dnat(9876, ips["namesrv"], 9876)
    image.expect_route("", "127.0.0.1:9876", "127.0.0.1:10911")
    proxy = run("proxy", "proxy")
    proxy.eventually("sh mqadmin updateTopic -c DefaultCluster -t Orders | grep success")
    proxy.eventually("raptormq send -n 127.0.0.1:8080 Orders replicated")
    slave = run("slave", "broker", brokerId=1, brokerRole="SLAVE", listenPort=11911, **group)
    image.expect_route("", "127.0.0.1:9876", "127.0.0.1:10911", "127.0.0.1:11911")
    image.expect_route("proxy", namesrv, f"{ips['master']}:10911", f"{ips['slave']}:11911")
    slave.eventually("head -c 9999 ~/store/commitlog/0*0 | grep -q replicated && grep Orders ~/store/config/topics.json")
    for server in [proxy, slave, master, name_server]:
        server.stop()
    bridge.unpublish_dnat()
