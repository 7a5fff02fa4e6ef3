#!/usr/bin/env python3
"""Records what a release leaves on disk, stopped and killed, with its answers. Usage: record.py BINARY FOLDER"""
import contextlib, json, shutil, signal, socket, sys, tempfile, time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "interop"))
import frames, launcher

SEND, PULL, QUERY, OFFSET, COMMIT, CREATE_TOPIC, TOPICS, UPDATE_BROKER, MAX, MIN = 10, 11, 12, 14, 15, 17, 21, 25, 30, 31
VIEW, END, UPDATE_ACCOUNT, PUT_KV, GET_KV, CREATE_GROUP, GROUPS, UPDATE_NAMESRV = 33, 37, 50, 100, 101, 200, 201, 318
ROUTE, DRAIN, RESET_OFFSET, REPLICA_STATE = 105, 205, 222, 29031
DELETE_KV, CLUSTER_INFO = 102, 106
OFFSET_MOVED = 21
PREPARED, COMMITTED, ROLLED_BACK = 4, 8, 12
PATIENCE_S = 60

ADMIN, READER = ("operator", "operator-secret"), ("accountant", "accountant-secret")
QUEUES = {"Orders": 2, "Delayed": 1, "Payments": 1, "Empty": 3}
OFFSETS = [("billing", 0, 7), ("billing", 1, 3), ("audit", 1, 11)]
KV = {"namespace": "ORDER_TOPIC_CONFIG", "key": "Orders"}
REMEMBERED = {"namespace": "COMPACTED_TOPICS", "key": "Prices"}
BROKER = """\
brokerName=broker-a
brokerIP1=127.0.0.1
brokerIP2=127.0.0.1
aclEnable=true
autoCreateTopicEnable=false
# Small files, and several of each kind.
mappedFileSizeCommitLog=8192
mappedFileSizeConsumeQueue=240
maxHashSlotNum=16
maxIndexNum=100
# Nothing expires, and no producer is asked about its half message.
fileReservedTime=876000
cleanFileForciblyEnable=false
transactionCheckInterval=86400000
"""


class Server:
    """A role of the release, and a connection to it."""

    def __init__(self, stack, binary, home, role, settings):
        self.port = free_port()
        conf = home / f"conf/{role}.conf"
        conf.write_text(f"listenPort={self.port}\nbindAddress=127.0.0.1\n{settings}")
        environment = {"HOME": str(home), "ROCKETMQ_HOME": str(home), "TZ": "UTC"}
        log = Path(stack.enter_context(tempfile.TemporaryDirectory()), f"{role}.out")
        self.process = launcher.Process([binary, role, "-c", conf], log, env=environment)
        stack.callback(self.process.kill)
        self.process.wait_for_boot(PATIENCE_S)
        self.stream = socket.create_connection(("127.0.0.1", self.port), PATIENCE_S)

    def ask(self, request, body=b"", code=0):
        """The fields and the body of the answer, which must have that code."""
        self.stream.sendall(frames.request(request["code"], request["extFields"], body))
        head, received = frames.read(self.stream.recv)
        assert head["code"] == code, (request, head)
        return head.get("extFields") or {}, received

    def do(self, code, body=b"", **fields):
        return self.ask(signed(code, body, **fields), body)[0]

    def noted(self, request, code=0):
        """A request with its answer, for answers.json."""
        fields, body = self.ask(request, code=code)
        fields = {key: value for key, value in fields.items() if key in ("offset", "nextBeginOffset", "value")}
        return {"request": request, "code": code, "fields": fields, "hex": body.hex()}


def free_port():
    for port in range(16002, 17000, 4):
        if all(map(launcher.is_free, (port - 2, port, port + 1))):
            return port
    sys.exit("no free port")


def until(what, is_so):
    launcher.until(what, is_so, PATIENCE_S, 0.05)


def signed(code, body=b"", account=ADMIN, **fields):
    return {"code": code, "extFields": frames.signed(fields, body, *account)}


def pull(topic, queue, offset, account=ADMIN, tags="*", group="billing"):
    return signed(PULL, account=account, consumerGroup=group, topic=topic, queueId=queue, queueOffset=offset, maxMsgNums=1,
                  sysFlag=4, commitOffset=0, suspendTimeoutMillis=0, subscription=tags, subVersion=0, expressionType="TAG")


def send(broker, topic, queue, body, **properties):
    return broker.do(SEND, body, producerGroup="shop", topic=topic, defaultTopic="TBW102", defaultTopicQueueNums=4,
                     queueId=queue, sysFlag=PREPARED if "TRAN_MSG" in properties else 0, flag=7,
                     bornTimestamp=int(time.time() * 1000),
                     properties="".join(f"{name}\x01{value}\x02" for name, value in properties.items()))


def send_orders(broker, numbers):
    for number in numbers:
        body = f"order {number}\r\n".encode() + bytes(range(256 - 6 * number, 256))
        send(broker, "Orders", number % 2, body, UNIQ_KEY=f"U{number}", KEYS=f"order-{number} customer-{number % 10}",
             TAGS=f"Tag{number % 3}", city="杭州")


def send_half(broker, name, end):
    """Returns the request that ends the transaction so."""
    sent = send(broker, "Payments", 0, name.encode(), UNIQ_KEY=name, TRAN_MSG="true", PGROUP="shop")
    return signed(END, producerGroup="shop", tranStateTableOffset=sent["queueOffset"], msgId=name, commitOrRollback=end,
                  commitLogOffset=int(sent["msgId"][16:], 16), fromTransactionCheck="false")


def configure(namesrv, broker):
    namesrv.do(PUT_KV, **KV, value="broker-a:2")
    namesrv.do(UPDATE_NAMESRV, b"orderMessageEnable=true\n")
    broker.do(UPDATE_BROKER, b"transactionCheckMax=7\n")
    broker.do(UPDATE_ACCOUNT, accessKey=READER[0], secretKey=READER[1], admin="false", defaultTopicPerm="DENY",
              defaultGroupPerm="DENY", topicPerms="Orders=SUB", groupPerms="billing=SUB")
    for topic, queues in QUEUES.items():
        broker.do(CREATE_TOPIC, topic=topic, defaultTopic="TBW102", readQueueNums=queues, writeQueueNums=queues,
                  perm=4 if topic == "Empty" else 6, topicFilterType="SINGLE_TAG", order=str(topic == "Orders").lower())
    for group in ({"groupName": "billing", "retryMaxTimes": 5}, {"groupName": "audit", "consumeMessageOrderly": True}):
        broker.do(CREATE_GROUP, json.dumps(group).encode())


def fill_namesrv(namesrv, broker, directory):
    """Makes it remember a compacted topic and a drain. Returns the request for a route, which is now read-only."""
    def has(name, text):
        return (directory / name).exists() and text in (directory / name).read_text()

    broker.do(CREATE_TOPIC, topic="Prices", defaultTopic="TBW102", readQueueNums=1, writeQueueNums=1, perm=6,
              topicFilterType="SINGLE_TAG", order="false", attributes="+cleanup.policy=COMPACTION")
    until("the compacted topic on disk", lambda: has("kvConfig.json", "Prices"))
    namesrv.do(DRAIN, brokerName="broker-a")
    until("the drain on disk", lambda: has("kvConfig.json.drained", "broker-a"))
    return signed(ROUTE, topic="Payments")


def fill_roster(stack, binary, namesrv, directory):
    """Stops broker-b, and forgets broker-c. Returns the request for the roster, with that part of its answer."""
    request = signed(CLUSTER_INFO, roster="true", rosterAllTopics="true")

    def roster():
        return json.loads(namesrv.ask(request)[1])

    for name in ("broker-b", "broker-c"):
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (home / "conf").mkdir()
        settings = f"namesrvAddr=127.0.0.1:{namesrv.port}\n{BROKER}brokerName={name}\naclEnable=false\n"
        broker = Server(stack, binary, home, "broker", settings)
        until("the broker in the roster", lambda: name in roster()["groups"])
        broker.process.stop(signal.SIGTERM, PATIENCE_S)
        until("the stop in the roster", lambda: roster()["groups"][name]["members"][0].get("downSinceMs"))
    namesrv.do(DELETE_KV, namespace="BROKER_ROSTER", key="broker-c")
    found = roster()
    forgotten_ms = str(found["forgotten"][0]["atMs"])
    file = directory / "kvConfig.json.roster"
    until("the roster on disk", lambda: file.exists() and f'"atMs":{forgotten_ms}' in "".join(file.read_text().split()))
    return {"request": request, "code": 0,
            "json": {"groups": {"broker-b": found["groups"]["broker-b"]}, "forgotten": found["forgotten"]}}


def leave_reset_pending(broker):
    """Returns the pull that learns of the reset, with its answer. That pull ends a reset, so there is a second one."""
    reset = signed(RESET_OFFSET, topic="Orders", group="replay", queueId=0, offset=2, timestamp=-1, isForce="true")
    broker.do(CREATE_GROUP, b'{"groupName":"replay"}')
    broker.ask(reset)
    noted = broker.noted(pull("Orders", 0, 9, group="replay"), code=OFFSET_MOVED)
    broker.ask(reset)
    return noted


def first_term(broker):
    request = signed(REPLICA_STATE, b'"report"')
    return {"request": request, "term": json.loads(broker.ask(request, b'"report"')[1])["history"]["terms"][0]}


def fill(broker, store):
    """Returns the request that commits the open transaction, and the pull that learns of a reset."""
    def has(name, text):
        return (store / name).exists() and text in "".join((store / name).read_text(errors="replace").split())

    send_orders(broker, range(30))
    moved = leave_reset_pending(broker)
    send(broker, "Delayed", 0, b"delivered", UNIQ_KEY="delivered", DELAY=1)
    broker.ask(send_half(broker, "committed", COMMITTED))
    broker.ask(send_half(broker, "rolled-back", ROLLED_BACK))
    for group, queue, offset in OFFSETS:
        broker.do(COMMIT, consumerGroup=group, topic="Orders", queueId=queue, commitOffset=offset)
    until("consumer offsets on disk", lambda: has("config/consumerOffset.json", "{1:11}"))
    until("the reset on disk", lambda: has("config/pendingResets.json", "Orders@replay"))
    until("delay offsets on disk", lambda: has("config/delayOffset.json", "{1:1"))
    until("the ends of the queues on disk", lambda: has("raptormq.queues", "Orders"))
    # After a kill only the commit log has what follows.
    send(broker, "Delayed", 0, b"two hours later", UNIQ_KEY="waiting", DELAY=18)
    commit = send_half(broker, "open", COMMITTED)
    send_orders(broker, range(30, 40))
    return commit, moved


def questions(broker):
    queues = [(topic, queue) for topic, count in QUEUES.items() for queue in range(count)]
    own = [("SCHEDULE_TOPIC_XXXX", 0), ("SCHEDULE_TOPIC_XXXX", 17), ("RMQ_SYS_TRANS_HALF_TOPIC", 0), ("RMQ_SYS_TRANS_OP_HALF_TOPIC", 0)]
    for topic, queue in queues + own:
        yield from (broker.noted(signed(code, topic=topic, queueId=queue)) for code in (MIN, MAX))
        end = int(broker.do(MAX, topic=topic, queueId=queue)["offset"])
        yield from (broker.noted(pull(topic, queue, offset)) for offset in range(end))
    keys = [("Orders", f"order-{number}") for number in range(40)]
    keys += [("Orders", "customer-9"), ("Orders", "U39"), ("Delayed", "delivered"), ("Payments", "committed"),
             ("SCHEDULE_TOPIC_XXXX", "waiting"), ("RMQ_SYS_TRANS_HALF_TOPIC", "open")]
    for topic, key in keys:
        yield broker.noted(signed(QUERY, topic=topic, key=key, maxNum=32, beginTimestamp=0, endTimestamp=2**63 - 1))
    yield broker.noted(signed(VIEW, topic="Orders", offset=0))
    for group, queue, _ in OFFSETS:
        yield broker.noted(signed(OFFSET, consumerGroup=group, topic="Orders", queueId=queue))
    for code, table, names in ((TOPICS, "topicConfigTable", QUEUES), (GROUPS, "subscriptionGroupTable", ("billing", "audit"))):
        noted = broker.noted(signed(code))
        rows = json.loads(bytes.fromhex(noted.pop("hex")))[table]
        yield {**noted, "json": {table: {name: rows[name] for name in names}}}
    yield broker.noted(pull("Orders", 0, 0, READER, "Tag1"))
    yield broker.noted(pull("Payments", 0, 0, READER), code=1)


def record(binary, folder, how):
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (home / "conf").mkdir()
        (home / "conf/plain_acl.yml").write_text("accounts:\n  - accessKey: %s\n    secretKey: %s\n    admin: true\n" % ADMIN)
        namesrv = Server(stack, binary, home, "namesrv", "")
        broker = Server(stack, binary, home, "broker", f"namesrvAddr=127.0.0.1:{namesrv.port}\n{BROKER}")
        configure(namesrv, broker)
        route = fill_namesrv(namesrv, broker, home / "namesrv")
        roster = fill_roster(stack, binary, namesrv, home / "namesrv")
        commit, moved = fill(broker, home / "store")
        answers = {"commit": commit, "firstTerm": first_term(broker), "pullCommitted": pull("Payments", 0, 1),
                   "pullDelayed": pull("Delayed", 0, 1), "broker": [*questions(broker), moved],
                   "namesrv": [namesrv.noted(signed(GET_KV, **entry)) for entry in (KV, REMEMBERED)], "drainedRoute": route}
        answers["namesrv"].append(roster)
        # In the other order, the broker's next start would end the drain.
        for server in (namesrv, broker):
            server.process.stop(how, PATIENCE_S)
            assert server.process.status == (0 if how == signal.SIGTERM else -how)
        shutil.rmtree(home / "logs")
        answers["recordedMs"] = int(time.time() * 1000)
        answers["folders"] = sorted(str(path.relative_to(home)) for path in home.rglob("*") if path.is_dir())
        shutil.copytree(home, folder / "home")
        (folder / "answers.json").write_text(json.dumps(answers).replace('{"request"', '\n{"request"').replace(" \n", "\n") + "\n")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    for case, how in (("stopped", signal.SIGTERM), ("killed", signal.SIGKILL)):
        record(Path(sys.argv[1]).resolve(), Path(sys.argv[2], case), how)
