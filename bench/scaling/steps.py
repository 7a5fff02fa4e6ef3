"""One run: builds the state, measures each step, and then consumes everything."""

import os
import time
from dataclasses import dataclass

from common import Bench
from frames import request
from launcher import until

from scaling import administration, arrival, state
from scaling.administration import DELETE_EXPIRED_FILES, DELETE_TOPIC
from scaling.clients import Clients, producer_heartbeat
from scaling.cluster import Cluster
from scaling.meter import Meter, Row
from scaling.state import Size
from scaling.wire import TIMEOUT_S, Connection, sends

EXPIRED_AGE_S = 100 * state.HOUR_S
SEGMENT_BYTES_MAX = 256 << 20
UPLOAD_INTERVAL_DEFAULT_MS = 300_000
UPLOAD_POLL_S = 1
NEW_SLAVE = "a new slave, until it is in sync"
UPLOAD = "a start with a new bucket, and the upload"
TRANSACTION_CHECKS = "checking and committing all transactions"


@dataclass
class Form:
    """What the sizes of one table have in common."""

    file_bytes: int
    index_slots: int
    # How long a queue with few new entries may stay unflushed.
    queue_flush_s: int
    idle_s: int
    # The pause before each page of the console, which caches what it has queried.
    page_pause_s: float


@dataclass
class Result:
    size: Size
    rows: dict[str, Row]
    failures: list[str]


def run(size: Size, form: Form) -> Result:
    with Bench(with_tools=False) as bench:
        keys: dict[str, object] = {"maxHashSlotNum": form.index_slots}
        keys["flushConsumeQueueThoroughInterval"] = form.queue_flush_s * 1000
        cluster = Cluster(bench, form.file_bytes, keys)
        steps = Steps(cluster, size, form)
        expiring_count = state.build(cluster, size)
        arrival.check_topic(cluster.master, state.EXPIRING, expiring_count)
        with Clients(cluster.master, size) as clients:
            steps.everyday(clients)
            steps.requests()
            with clients.responding():
                steps.monitoring()
            steps.failover()
        steps.restarts()
        # After the failover, because a slave is not elected without files that its master last reported as unexpired.
        steps.retention("retention without a bucket")
        steps.upload()
        steps.retention("retention with a bucket")
        steps.consumption()
        cluster.stop()
        return Result(size, steps.measure.rows, steps.measure.failures)


class Steps:
    def __init__(self, cluster: Cluster, size: Size, form: Form) -> None:
        self.cluster = cluster
        self.size = size
        self.form = form
        self.measure = Meter(cluster)

    def everyday(self, clients: Clients) -> None:
        # The first heartbeat creates the group's retry topic.
        clients.send_heartbeats()
        with self.measure(NEW_SLAVE):
            self.cluster.add_slave()
        time.sleep(self.form.queue_flush_s)
        self.cluster.server.settle()
        with self.measure.without_sends("idling"):
            time.sleep(self.form.idle_s)
        with self.measure("the probe alone"):
            time.sleep(self.form.idle_s / 2)
        with self.measure("a heartbeat of every client"):
            clients.send_heartbeats()

    def requests(self) -> None:
        for name, frame in administration.queries(self.cluster, self.size).items():
            with self.measure(f"queries: {name}"):
                self.cluster.call_master(frame)
        for name, code in administration.TABLES.items():
            with self.measure(f"whole tables: {name}"):
                administration.get_table(self.cluster.master, code)
        for name, frame in administration.changes(self.size).items():
            with self.measure(f"changes: {name}"):
                self.cluster.call_master(frame)
        with self.measure("deleting a topic that a tenth of the groups popped"):
            self.cluster.call_master(request(DELETE_TOPIC, {"topic": state.RETIRED}))
        self.cluster.server.settle()

    def monitoring(self) -> None:
        cluster = self.cluster
        for name, path in administration.SCRAPES.items():
            with self.measure(f"scrapes: {name}"):
                administration.get(cluster.metrics_port(cluster.master), path, "gzip")
        port = cluster.bench.port("console")
        command = [cluster.setup.binary, "console", "-n", f"127.0.0.1:{cluster.namesrv}", "--port", port]
        console = cluster.bench.serve("console", port, command, env={"HOME": cluster.work}).wait()
        for path in administration.PAGES:
            time.sleep(self.form.page_pause_s)
            with self.measure(f"console pages: {path.partition('?')[0]}"):
                administration.get_page(port, path)
        console.stop()

    def retention(self, name: str) -> None:
        files = self.cluster.log_files()[: state.EXPIRING_FILES]
        written_s = time.time() - EXPIRED_AGE_S
        self.cluster.server.settle()
        with self.measure(name):
            for file in reversed(files):
                os.utime(file, (written_s, written_s))
            self.cluster.call_master(request(DELETE_EXPIRED_FILES, {}))
            self.cluster.wait("the expired files are deleted", lambda: not any(file.exists() for file in files))
            # The queues are trimmed afterwards.
            self.cluster.wait_until_reads_end()
            self.cluster.server.settle()

    def failover(self) -> None:
        cluster = self.cluster
        cluster.wait("the slave is in sync", cluster.is_complete)
        former, cluster.master = cluster.brokers
        with self.measure("a failover"):
            cluster.servers[former].launched.kill()
            cluster.wait("the slave is the master", lambda: cluster.registered().get(0) == cluster.master)
            state.wait_for_timers(cluster, self.size)
        cluster.discard(former)

    def restarts(self) -> None:
        cluster = self.cluster
        cluster.server.launched.stop()
        self.start("a clean start")
        cluster.call_master(next(sends(state.LONG_LIVED, [1])))
        cluster.call_master(request(DELETE_TOPIC, {"topic": state.LONG_LIVED}))
        cluster.server.launched.kill()
        self.start("a start after a topic's deletion and a kill")
        with Connection(cluster.master) as master:
            master.call_all(frame for topic in self.size.topics for frame in state.batches(topic, state.ROUNDS))
        cluster.server.launched.kill()
        self.start("a start after a kill under load")

    def start(self, name: str) -> None:
        with self.measure(name):
            self.cluster.start(self.cluster.master)
            state.wait_for_timers(self.cluster, self.size)

    def upload(self) -> None:
        cluster = self.cluster
        bucket = cluster.work / "bucket"
        bucket.mkdir()
        log_end = cluster.status("commitLogMaxOffset")
        cluster.server.launched.stop()
        cluster.set_for_next_start(tieredStoreUrl=bucket.as_uri(), transactionCheckInterval=5000)
        with self.measure(UPLOAD):
            cluster.start(cluster.master)
            state.wait_for_timers(cluster, self.size)
            self.wait_for_upload(log_end - SEGMENT_BYTES_MAX)
            # Only the last segment waits for the interval. A short one would also multiply the uploads of the tables.
            cluster.configure(tieredStoreUploadInterval=5000)
            self.wait_for_upload(log_end)
            cluster.configure(tieredStoreUploadInterval=UPLOAD_INTERVAL_DEFAULT_MS)

    def wait_for_upload(self, log_offset: int) -> None:
        def is_uploaded() -> bool:
            return self.cluster.status("tieredStoreUploadedOffset") >= log_offset

        # Each query visits all topics, so frequent ones would add a cost that grows with the square of the size.
        until("the log is uploaded", is_uploaded, TIMEOUT_S, UPLOAD_POLL_S)

    def consumption(self) -> None:
        port = self.cluster.master
        with self.measure("pulling all messages"):
            arrival.check_ordinary_topics(port, self.size)
        with Connection(port) as producer, self.measure(TRANSACTION_CHECKS):
            producer.call(producer_heartbeat("checked"))
            self.cluster.configure(transactionTimeOut=1)
            arrival.commit_when_checked(producer, self.size.transactions)
            arrival.check_topic(port, state.TRANSACTIONS, self.size.transactions)
        with self.measure("delivering all timer messages and open pops"):
            self.cluster.set_clock_forward(state.LAST_DUE_S)
            arrival.check_topic(port, state.TIMERS, self.size.timers)
            for group in self.size.popping_groups:
                arrival.check_redeliveries(port, group, self.size.pops_per_group)
        arrival.check_topic(port, state.PROBE, self.measure.sent_count)
