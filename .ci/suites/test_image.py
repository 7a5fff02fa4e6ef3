"""The image under Docker, with the manual's commands and those that users of apache/rocketmq give it."""

import json
import os
import re
import shlex

import pytest
from runner import RAPTORMQ, ROOT, VERSION, grpc, kits
from runner.cluster import NO_FAST_FAILURE, properties
from runner.container_host import ADDRESS
from runner.docker import running_docker
from runner.guide import check_all_received, reported, wait_for_more
from runner.image import BUILD, build_image
from runner.kits import java
from runner.machine import until

COMPRESSED_BYTES_MAX = 40_000_000
# The connection is refused, or the userland proxy closes or resets it.
CURL_NO_SERVER = [7, 52, 56]
NAMESRV = "rmqnamesrv:9876"
# Queries the proxy's gRPC health service; the response ends with SERVING.
GRPC_CHECK = r"""printf '\0\0\0\0\0' | curl -s --noproxy '*' --http2-prior-knowledge -H content-type:application/grpc \
  --data-binary @- http://127.0.0.1:8081/grpc.health.v1.Health/Check | od -An -tx1 | grep '08 01$'"""
MANUAL = ROOT / "docs/operating/install.md"
# Docker 29's image store, and port mappings that use only DNAT.
NEWER_ENGINE = {"features": {"containerd-snapshotter": True}, "userland-proxy": False}
# The host's address on its LAN, and another machine there.
LAN_ADDRESS = "192.168.77.1"
ADD_LAPTOP = f"""
ip netns add laptop
ip link add lan up type veth peer name eth0 netns laptop
ip address add {LAN_ADDRESS}/24 dev lan
ip -n laptop link set lo up
ip -n laptop link set eth0 up
ip -n laptop address add 192.168.77.2/24 dev eth0
"""
ON_LAPTOP = ["nsenter", "--net=/run/netns/laptop"]
ON_HOST = []


@pytest.mark.job(cores=0.5, minutes=1, stage="build")
def test_engines_kit(job):
    """Downloads Docker and containerd."""
    kits.install(job.directory, kits.ENGINE_RECIPES)
    job.result.passed += 1


@pytest.mark.job(cores=0.5, minutes=3, needs=["engines_kit"], stage="build")
def test_debian_image_kit(job):
    """Builds the Dockerfile's base image from Debian's packages."""
    kits.install(job.directory, kits.DEBIAN_IMAGE_RECIPES)
    job.result.passed += 1


@pytest.mark.job(cores=0.4, minutes=4, needs=["binary", "kits", "engines_kit"])
def test_image(job):
    """Under Docker, the image works with the manual's commands, mounts and port mappings."""
    of_rocketmq = [quick_start, compose, chart, operator, operator_controllers, in_testcontainers, old_version, other_users]
    of_manual = [standalone, standalone_on_lan, one_for_each_role, bridged_cluster]
    run_cases(job, {}, [contents, first_words, *of_rocketmq, *of_manual, size])


@pytest.mark.job(cores=0.4, minutes=1, needs=["binary", "kits", "engines_kit"])
def test_image_newer_engine(job):
    """The default archive also runs from Docker's containerd image store, and without the userland proxy."""
    run_cases(job, NEWER_ENGINE, [contents, standalone])


@pytest.mark.interop
@pytest.mark.job(cores=0.4, minutes=2, needs=["binary", "kits", "debian_image_kit"])
def test_compose(job):
    """The shipped compose file builds the Dockerfile, and Java's client loses nothing when a master is killed."""
    installation = job.directory / "installation"
    job.succeeds(job.start("dist", RAPTORMQ, "dist", installation))
    with running_docker(job) as docker:

        def compose(*words):
            return docker("compose", *words, directory=installation / "docker")

        docker("import", kits.DEBIAN_IMAGE, "debian:stable-slim")
        output = compose("up", "--detach", "--wait")
        assert not re.search("Pulling|Warning", output), output

        namesrv = "127.0.0.1:9876;127.0.0.1:9877"
        docker.host.output(RAPTORMQ, "admin", "updateTopic", "-n", namesrv, "-c", "DefaultCluster", "-t", "Orders")
        docker.host.output(
            RAPTORMQ, "admin", "updateTopic", "-n", namesrv, "-b", "127.0.0.1:10911", "-t", "Steps", "-r", 1, "-w", 1
        )
        client = job.start("java-client", *java(job.directory), "Switches", namesrv, "Orders", "Steps")
        wait_for_more([client], "got")

        compose("kill", "broker-a")
        compose("up", "--detach", "--wait")
        wait_for_more([client], "sent")

        # The volumes outlive the containers.
        compose("up", "--detach", "--wait", "--force-recreate")
        wait_for_more([client], "sent")
        check_all_received(job, client, reported(client, "sent"))


def run_cases(job, settings, cases):
    by_name = {case.__name__: case for case in cases}
    with running_docker(job, settings) as docker:
        image = Image(job, docker)
        for name in job.cases or by_name:
            by_name[name](image)
            docker.remove_containers()
            docker("volume", "prune", "--all", "--force")
            job.result.passed += 1


class Image:
    def __init__(self, job, docker):
        self.job = job
        self.docker = docker
        docker("load", "--input", build_image(job, "--gzip", 0))
        [self.description] = json.loads(docker("image", "inspect", "raptormq"))
        self.health = shlex.join(self.description["Config"]["Healthcheck"]["Test"][1:])

    def run(self, name, command, mounts=None, user=None, options="--network host", **env):
        """A mount is a directory, or the contents of a file owned by root."""
        words = [*options.split(), "--hostname", name]
        if options == "--network host":
            words += [f"--add-host={host}:{ADDRESS}" for host in {"rmqnamesrv", "rmqbroker", name}]
        if user is not None:
            words += ["--user", f"{user}:{user}"]
        words += [f"--env={key}={value}" for key, value in env.items()]

        for at, source in (mounts or {}).items():
            if isinstance(source, str):
                text, source = source, self.job.directory / f"{name}-{os.path.basename(at)}"
                source.write_text(text)
            words += ["--volume", f"{source}:{at}"]
        return self.docker.run(name, *words, "raptormq", *shlex.split(command))

    def run_manual(self, beginning):
        """Runs the manual's block of commands that begins like this."""
        [block] = re.findall(rf"```sh\n({re.escape(beginning)}.*?)```", MANUAL.read_text(), re.DOTALL)
        self.docker.host.output("sh", "-ec", block)

    def neighbor(self, name, options=""):
        """The prefix for a client in another container."""
        return self.run(name, "sleep infinity", options=options).network()

    def expect_route(self, place, namesrv, *brokers):
        """Waits until a client in this place is sent to exactly these addresses."""

        def is_routed():
            route = self.docker.host.run("route", *place, RAPTORMQ, "admin", "topicRoute", "-t", "TBW102", "-n", namesrv)
            return set(re.findall(r"[\d.]+:\d{5}", route.output)) == set(brokers)

        until(f"{place or 'the host'} is sent to {brokers}", is_routed)

    def eventually(self, place, *command, prints=""):
        def succeeds():
            client = self.docker.host.run("client", *place, *command)
            return client.status == 0 and prints in client.output

        until(f"{place or 'the host'} runs {command}", succeeds)

    def java_client(self, place, namesrv, cases):
        kit = [*java(self.job.directory, "java-5.3.3"), "kit.Kit", "--namesrv", namesrv, "--case", cases]
        return self.docker.host.start("java-client", *place, *kit)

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
    """With the default compression, as it is shipped. The other cases use a faster one."""
    assert build_image(image.job, name="shipped").stat().st_size <= COMPRESSED_BYTES_MAX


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

    assert image.description["Config"]["Labels"]["org.opencontainers.image.version"] == VERSION, "update the Dockerfile"
    assert not image.description["Created"].startswith("1970")
    assert "/layers/program" in image.docker("history", "raptormq")
    image.docker("tag", "raptormq", "registry.invalid/raptormq:1")
    rejected = image.job.run("no-binary", *BUILD, "README.md", image.job.directory / "no.tar")
    assert rejected.status == 1 and "not a Linux executable" in rejected.output


def first_words(image):
    for number, (command, text, status) in enumerate(
        [
            ("", "Specify a role", 2),
            ("--version", "raptormq ", 0),
            # The image's sh has a builtin of this name.
            ("help", "usage: raptormq COMMAND", 0),
            ("quickstart --brief", "missing", 0),
            ("admin help clusterList", "clusterList", 0),
            # BusyBox has this program, and raptormq a command of the same name.
            ("find /etc/passwd", "/etc/passwd", 0),
            ("no-such-word", "not found", 127),
        ]
    ):
        assert image.run(f"first-word-{number}", command).prints(text).ended() == status, command

    of_root = {"/home/rocketmq/store": image.volume("of-root", owner=0)}
    assert image.run("volume-of-root", "standalone", of_root).prints("Permission denied").ended() != 0


def quick_start(image):
    namesrv = image.run("rmqnamesrv", "sh mqnamesrv").prints("The Name Server boot success.")
    conf, store = "/home/rocketmq/rocketmq-5.3.0/conf/broker.conf", image.volume("quick-start")
    mounts = {conf: "brokerIP1=127.0.0.1\n" + properties(NO_FAST_FAILURE), "/home/rocketmq/store": store}
    broker = image.run("rmqbroker", f"sh mqbroker --enable-proxy -c {conf}", mounts, NAMESRV_ADDR=NAMESRV)
    broker.eventually("grep '127.0.0.1:10911] boot success' /home/rocketmq/logs/rocketmqlogs/proxy.log")
    broker.eventually(image.health)
    image.docker.host.output("sh", "-c", GRPC_CHECK)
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
    both.sh("busybox nc -ll -p 29011 -e nc 127.0.0.1 10911 &> /dev/null &")
    round_trip_message(both)
    both.stop()


def old_version(image):
    for number, home in enumerate(["/home/rocketmq/rocketmq-4.8.0", "/opt/rocketmq-4.4.0"]):
        conf = {f"{home}/conf/broker.conf": "deleteWhen=23\n"}
        assert image.run(f"old-{number}", "sh mqbroker -c ../conf/broker.conf -p", conf).prints("deleteWhen=23").ended() == 0


def other_users(image):
    """Root has RocketMQ's store if that is mounted, unless the data is in the image's home, as with version 0.2.0."""
    empty, used = image.volume("empty"), image.volume("used")
    (used / "commitlog").mkdir()
    (used / f"commitlog/{0:020}").write_bytes(bytes(4096))
    usual, released = "/root/store", "/home/rocketmq/store"
    for number, (user, mounts, store) in enumerate(
        [
            (0, {}, released),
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
    job = image.job
    image.run_manual("docker run -d --name raptormq ")
    server = image.docker.container("raptormq").prints("Console: http://127.0.0.1:8082/")
    server.becomes_healthy()
    address = server.address()
    neighbor = image.neighbor("neighbor")
    image.expect_route(ON_HOST, "127.0.0.1:9876", "127.0.0.1:10911")
    image.expect_route(neighbor, f"{address}:9876", f"{address}:10911")

    for key, value in NO_FAST_FAILURE.items():
        server.sh(f"mqadmin updateBrokerConfig -b 127.0.0.1:10911 -k {key} -v {value}")
    job.count(image.java_client(ON_HOST, "127.0.0.1:9876", "query"))
    job.count(image.java_client(neighbor, f"{address}:9876", "normal"))
    server.eventually("sh mqadmin updateTopic -n localhost:9876 -c DefaultCluster -t KitNormal_mapped | grep success")
    grpc_client = [*grpc.PROGRAMS["python"], "--proxy", "127.0.0.1:8081", "--suffix", "mapped", "--case", "normal"]
    job.count(job.start("grpc-client", *grpc_client))
    topics = ["curl", "-fsS", "--noproxy", "*", "http://127.0.0.1:8082/api/v1/topics"]
    image.eventually(ON_HOST, *topics, prints="KitNormal_mapped")
    server.eventually("raptormq send Orders persisted")
    server.kill()
    image.docker.remove("raptormq")

    # A new container with the same volume, a memory limit, another port for the name server, and no flag for the console.
    volume = "--volume raptormq:/home/rocketmq/store"
    options = f"{volume} --memory 256m -p 19876:9876 -p 10911:10911 -p 8082:8082"
    server = image.run("standalone-again", "", options=options, NODE_ROLE="standalone").prints("add --login")
    image.expect_route(ON_HOST, "127.0.0.1:19876", "127.0.0.1:10911")
    read = [RAPTORMQ, "recv", "-n", "127.0.0.1:19876", "Orders", "--from", "first", "--no-follow"]
    image.eventually(ON_HOST, *read, prints="persisted")
    assert job.run("curl", *topics).status in CURL_NO_SERVER
    server.stop()

    server = image.run("standalone-plain", "raptormq standalone", options=volume).prints("Console: ")
    server.eventually("raptormq recv Orders --from first --no-follow | grep persisted")
    server.stop()


def standalone_on_lan(image):
    """The name server cannot know the host's address, so other machines need --advertise."""
    image.docker.host.output("sh", "-ec", ADD_LAPTOP)
    command = f"standalone --advertise {LAN_ADDRESS} -o 10000"
    server = image.run("advertised", command, options="-p 19876:19876 -p 20911:20911").prints("Console: ")
    address = server.address()

    for place, namesrv, broker in [
        (ON_LAPTOP, LAN_ADDRESS, LAN_ADDRESS),
        (ON_HOST, "127.0.0.1", LAN_ADDRESS),
        (image.neighbor("beside"), address, address),
    ]:
        image.expect_route(place, f"{namesrv}:19876", f"{broker}:20911")
        image.eventually(place, RAPTORMQ, "send", "-n", f"{namesrv}:19876", "Orders", "hello")
    server.stop()


def one_for_each_role(image):
    image.run_manual("printf 'brokerName=")
    servers = [image.docker.container(name) for name in ["rmqconsole", "rmqbroker", "rmqnamesrv"]]
    for server in servers:
        server.becomes_healthy()

    round_trip_message(servers[1], through="127.0.0.1:8080")
    image.eventually(ON_HOST, RAPTORMQ, "send", "-n", "127.0.0.1:9876", "TestTopic", "from the host")
    round_trip_message(image.run("application", "sleep infinity", options="--network rocketmq"))
    image.eventually(ON_HOST, "curl", "-fsS", "--noproxy", "*", "http://127.0.0.1:8082/api/v1/topics", prints="TestTopic")
    for server in servers:
        server.stop()


def bridged_cluster(image):
    """A master, a slave and a proxy in their own containers. The brokers advertise 127.0.0.1, which suits only the host."""
    image.docker("network", "create", "bridged")

    def run(name, role, options="", **settings):
        command = f"{role} -c /server.conf" if settings else role
        mounts = {"/server.conf": properties(settings)}
        return image.run(name, command, mounts, options=f"--network bridged {options}", NAMESRV_ADDR="namesrv:9876")

    name_server = run("namesrv", "namesrv", "-p 9876:9876", adaptBrokerAddress="true").prints("boot success")
    group = {"brokerName": "broker-a", "brokerIP1": "127.0.0.1", **NO_FAST_FAILURE}
    master = run("master", "broker", **group).prints("boot success")
    image.expect_route(ON_HOST, "127.0.0.1:9876", "127.0.0.1:10911")
    proxy = run("proxy", "proxy")
    proxy.eventually("sh mqadmin updateTopic -c DefaultCluster -t Orders | grep success")
    proxy.eventually("raptormq send -n 127.0.0.1:8080 Orders replicated")

    slave = run("slave", "broker", brokerId=1, brokerRole="SLAVE", listenPort=11911, **group)
    image.expect_route(ON_HOST, "127.0.0.1:9876", "127.0.0.1:10911", "127.0.0.1:11911")
    image.expect_route(proxy.network(), f"{name_server.address()}:9876", f"{master.address()}:10911", f"{slave.address()}:11911")
    slave.eventually("head -c 9999 ~/store/commitlog/0*0 | grep -q replicated && grep Orders ~/store/config/topics.json")
    for server in [proxy, slave, master, name_server]:
        server.stop()
