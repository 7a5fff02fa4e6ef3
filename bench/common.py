"""What the measurements have in common: two brokers of which only the measured one runs, load, and what /proc says."""
import contextlib
import functools
import json
import os
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
sys.path.append(f"{ROOT}/interop")
from frames import VERSION, pack, read
from launcher import Process, is_free
from page_cache import PageCache
from slow_disk import slow_disk

TOOLS = os.environ.get("BENCH_TOOLS", "/tmp/raptormq-bench")
TARGET = os.environ.get("CARGO_TARGET_DIR", f"{ROOT}/target")
FILE_BYTES = 1 << 30
# Without this option, a JVM ends idle compiler threads, whose CPU time can then no longer be told from the rest.
KEEP_COMPILERS = "-XX:-UseDynamicNumberOfCompilerThreads"


def run(*command, **options):
    return subprocess.run(command, check=True, **options)


def build_binary() -> str:
    """The binary to measure: `RAPTORMQ_BIN`, or else a fresh release build."""
    if "RAPTORMQ_BIN" not in os.environ:
        run("cargo", "build", "-q", "--release", cwd=ROOT)
    return os.environ.get("RAPTORMQ_BIN", f"{TARGET}/release/raptormq")


@functools.cache
def check_optimized(binary: str) -> bool:
    """Whether the binary is optimized. Warns, once, if it is not."""
    if "unoptimized" not in subprocess.check_output([binary, "--version"], text=True):
        return True
    print(f"WARNING: {binary} is an unoptimized build, so its results say nothing about RaptorMQ's speed. "
          "Build one with `cargo build --release`.", file=sys.stderr)
    return False


class Bench:
    """One run: its folder, its tools, its servers. Ends all of them."""

    def __init__(self, flush="async", out=None, with_tools=True, sync_ms=None):
        self.flush = f"{flush.upper()}_FLUSH"
        # Whatever is to be built is built before anything is measured.
        check_optimized(build_binary())
        if with_tools:
            self.loadgen, self.floor = build_loadgen()
            self.lib = fetch_jars()
        self.out = open(out, "a") if out else None
        self.work = tempfile.mkdtemp(prefix="raptormq-bench-")
        self.disk = contextlib.ExitStack()
        if sync_ms:
            self.disk.enter_context(slow_disk(self.work, sync_ms))
        self.servers = []
        self.ports = {}
        # Figures count even if other processes disturb them: for a short try.
        self.takes_any = False
        # How often a measurement is made at most while other processes disturb it.
        self.tries = 5
        # The reserve of warm memory, if there is one.
        self.page_cache = None

    def __enter__(self):
        # Who is told to end ends its servers, too.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
        return self

    def __exit__(self, *_):
        for server in reversed(self.servers):
            server.stop()
        if self.page_cache:
            self.page_cache.close()
        if self.out:
            self.out.close()
        self.disk.close()
        if "BENCH_KEEP" not in os.environ:
            shutil.rmtree(self.work, ignore_errors=True)

    def serve(self, *arguments, **options):
        server = Server(self.work, *arguments, **options)
        self.servers.append(server)
        return server

    def conf(self, folder, port, namesrv, more=""):
        path = f"{self.work}/{folder}.conf"
        with open(path, "w") as text:
            text.write(f"brokerName=broker-a\nbrokerIP1=127.0.0.1\nlistenPort={port}\nstorePathRootDir={self.work}/{folder}\n"
                       f"namesrvAddr=127.0.0.1:{namesrv}\nflushDiskType={self.flush}\nmappedFileSizeCommitLog={FILE_BYTES}\n"
                       f"mappedFileSizeConsumeQueue=600000\nmaxHashSlotNum=50000\nmaxIndexNum=200000\n{more}")
        return path

    def port(self, who):
        """The same port for the same broker; free, and so is the one two before (the VIP port), the next (replication) and the
        name server's, 1,000 before."""
        if who not in self.ports:
            taken = {port + near for port in self.ports.values() for near in (-2, 0, 1, -1000)}
            candidates = (port for port in range(26911, 60000, 20)
                          if all(port + near not in taken and is_free(port + near) for near in (-2, 0, 1, -1000)))
            self.ports[who] = next(candidates)
        return self.ports[who]

    def start_ours(self, folder="store-ours", more="", name="ours"):
        """Our broker, and when its start began."""
        port = self.port(folder)
        with open(f"{self.work}/ns-{port}.conf", "w") as text:
            text.write(f"listenPort={port - 1000}\n")
        binary = os.environ.get("RAPTORMQ_BIN", f"{TARGET}/release/raptormq")
        names = self.name_server("ours-namesrv", port - 1000, [binary, "namesrv", "-c", f"{self.work}/ns-{port}.conf"])
        conf = self.conf(folder, port, port - 1000, more)
        # A restart finds it in memory.
        with open(binary, "rb") as program:
            while program.read(1 << 20):
                pass
        began = time.perf_counter()
        return self.serve(name, port, [binary, "broker", "-c", conf], env={"HOME": self.work}, helpers=[names]), began

    def start_java(self, folder="java", more=""):
        """The Java broker, and when its start began."""
        port = self.port(folder)
        os.makedirs(f"{self.work}/{folder}", exist_ok=True)
        env = {"LIB": self.lib, "DATA": f"{self.work}/{folder}", "JAVA_HEAP": "4g", "LOG_FILE_SIZE": str(FILE_BYTES), "FLUSH": self.flush,
               "NS_PORT": str(port - 1000), "BROKER_PORT": str(port), "EXTRA_CONF": more or os.environ.get("EXTRA_CONF", "")}
        cluster = f"{ROOT}/interop/java-cluster/run.sh"
        names = self.name_server("java-namesrv", port - 1000, [cluster, "namesrv"], env={**env, "JAVA_HEAP": "256m"})
        began = time.perf_counter()
        return self.serve("java", port, [cluster, "broker"], env=env, helpers=[names]), began

    def start_floor(self):
        """The least that a broker can do with sends."""
        port = self.port("floor")
        return self.serve("floor", port, [self.floor, f"127.0.0.1:{port}", f"{self.work}/floor.log", "loop"]).wait()

    def name_server(self, name, port, command, env=None):
        """One that outlives the brokers that are started again."""
        known = next((server for server in self.servers if server.port == port and server.process.poll() is None), None)
        return known or self.serve(name, port, command, env={"HOME": self.work, **(env or {})}).wait()

    def fill_page_cache(self):
        """From now on, measurements write to memory that has been touched before, as on a broker that has run for a while."""
        self.page_cache = PageCache(Path(self.work, "page-cache"))

    def refill_page_cache(self):
        """Call this right before a measurement."""
        if self.page_cache:
            self.page_cache.refill()

    def load(self, server, beside=(), **options):
        """One measurement of one server, repeated while other processes disturb it. What the processes `beside` it use, such
        as a slave's, is no disturbance; the generator cannot know."""
        words = ["--protocol", server.protocol]
        for key, value in options.items():
            words += [f"--{key}", str(value)]
        for _ in range(1 if self.takes_any else self.tries):
            if not self.takes_any:
                wait_for_quiet()
            # A pull writes nothing.
            if options.get("mode") != "pull":
                self.refill_page_cache()
            before, began = sum(map(cpu_seconds, beside)), time.perf_counter()
            text = run(self.loadgen, "--json", "--addr", f"127.0.0.1:{server.port}", "--pid", str(server.process.pid), *words,
                       stdout=subprocess.PIPE).stdout
            result = json.loads(text)
            result["beside_cores"] = (sum(map(cpu_seconds, beside)) - before) / (time.perf_counter() - began)
            if self.takes_any or result.get("others_cores", 9) - result["beside_cores"] <= 0.15:
                break
            print(f"{server.name} {options}: disturbed ({result.get('others_cores'):.2f} cores)", file=sys.stderr)
        bad = {code: count for code, count in result.get("codes", {}).items() if code != "0"} if options.get("mode") != "pull" else {}
        if bad:
            print(f"{server.name} {options}: refused, by code: {bad}", file=sys.stderr)
        result.update(server=server.name, **{f"cell_{k}": v for k, v in options.items()}, refused=bad)
        self.note(**result)
        return result

    def note(self, **result):
        """Writes a result to the file of results, if there is one."""
        if self.out:
            self.out.write(json.dumps(result) + "\n")
            self.out.flush()

    def cell(self, servers, rounds, **options):
        """Medians of one cell for each server, going round them."""
        found = {server.name: [] for server in servers}
        for _ in range(rounds):
            for server in servers:
                server.tell(signal.SIGCONT)
                found[server.name].append(self.load(server, **options))
                server.tell(signal.SIGSTOP)

        def median(name, get):
            return statistics.median(get(result) for result in found[name])
        return {name: dict(rate=median(name, lambda r: r["per_second"]), p50=median(name, lambda r: r["p50_us"]),
                           p99=median(name, lambda r: r["p99_us"]),
                           cpu=median(name, lambda r: r.get("broker", {}).get("cpu_us_per_msg", 0)),
                           rss=median(name, lambda r: r.get("broker", {}).get("rss_anon_kib", 0)) / 1024) for name in found}


def build_loadgen() -> tuple[str, str]:
    """The load generator and the floor."""
    run("cargo", "build", "-q", "--release", "--locked", "--bins", "--examples", "--manifest-path",
        f"{ROOT}/bench/loadgen/Cargo.toml", "--target-dir", f"{TOOLS}/loadgen")
    return f"{TOOLS}/loadgen/release/loadgen", f"{TOOLS}/loadgen/release/examples/floor"


def fetch_jars(folder: str = "java-lib", pom: str = f"{ROOT}/interop/java-cluster/pom.xml") -> str:
    """The folder of RocketMQ's or another pom's jars, fetched when it is missing."""
    lib = f"{TOOLS}/{folder}"
    if not os.path.isdir(lib):
        run("mvn", "-q", "-B", "-ntp", "-f", pom, "dependency:copy-dependencies",
            f"-DoutputDirectory={lib}.part")
        os.rename(f"{lib}.part", lib)
    return lib


class Server:
    """A process that listens, with its log. Its helpers rest when it does."""

    def __init__(self, work, name, port, command, env=None, helpers=(), protocol="remoting"):
        self.name, self.port, self.helpers, self.protocol = name, port, helpers, protocol
        # What was done once before its measurements.
        self.prepared = set()
        self.path = f"{work}/{name}.log"
        self.launched = Process(command, Path(self.path), env={**os.environ, **(env or {})}, cwd=work, new_session=True)
        self.process = self.launched.popen

    def wait(self, seconds=60):
        self.launched.wait_for_port(self.port, seconds)
        return self

    def tell(self, number):
        for server in [self, *self.helpers]:
            server.launched.send_signal(number)

    def stop(self, number=signal.SIGTERM):
        """Ends the process, not its helpers, and waits for that."""
        if self.process.poll() is not None:
            return
        self.tell(signal.SIGCONT)
        with contextlib.suppress(TimeoutError):
            self.launched.stop(number, 20)

    def settle(self, seconds=60):
        """Waits until it writes less than a MiB in a second: until the log files made ahead are there."""
        before = None
        for _ in range(seconds):
            now = written_bytes(self.process.pid)
            if before is not None and now - before < 1 << 20:
                return
            before = now
            time.sleep(1)


def written_bytes(pid: int) -> int:
    """The bytes that a process has written to files."""
    with open(f"/proc/{pid}/io") as io:
        return next(int(line.split()[1]) for line in io if line.startswith("write_bytes"))


def proc(pid, wanted):
    """A size of /proc/PID/status, in MiB."""
    with open(f"/proc/{pid}/status") as status:
        fields = dict(line.split(":", 1) for line in status)
    return int(fields[wanted].split()[0]) / 1024


def cpu_seconds(pid):
    """The CPU time of a process, including threads that have ended."""
    # The clock id that clock_getcpuclockid(3) returns.
    return time.clock_gettime(~pid << 3 | 2)


def machine_cpu_seconds():
    """The CPU time of all processes and interrupts, and the time that the host took."""
    with open("/proc/stat") as stat:
        f = [int(x) for x in stat.readline().split()[1:]]
    return (f[0] + f[1] + f[2] + f[5] + f[6] + f[7]) / 100


def busy_cores(seconds):
    before = machine_cpu_seconds()
    time.sleep(seconds)
    return (machine_cpu_seconds() - before) / seconds


def wait_for_quiet():
    """Gives up when the load has not fallen for three seconds: on a slow machine, an idle Java broker is not quiet."""
    lowest, steady_s = float("inf"), 0
    while steady_s < 3:
        if (cores := busy_cores(1)) < 0.1:
            return
        lowest, steady_s = (cores, 0) if cores < 0.9 * lowest else (lowest, steady_s + 1)
    print("the machine does not get quiet; figures of this run are disturbed", file=sys.stderr)


def frame(code, opaque, fields, body=b""):
    header = json.dumps({"code": code, "flag": 0, "language": "OTHER", "opaque": opaque, "version": VERSION,
                         "serializeTypeCurrentRPC": "JSON", "extFields": fields}).encode()
    return pack(header, body)


def read_answer(stream):
    """Header and body of the next frame."""
    return read(stream.recv)


def read_frame(stream):
    """The header of the next frame."""
    return read_answer(stream)[0]


def send_frame(topic, queue=0, properties="", body=b"x" * 1024):
    """SEND_MESSAGE_V2."""
    return frame(310, 1, {"a": "bench", "b": topic, "c": "TBW102", "d": "4", "e": str(queue), "f": "0",
                          "g": str(int(time.time() * 1000)), "h": "0", "i": properties, "j": "0", "k": "false", "m": "false"}, body)


def pull_frame(group, topic, queue, offset, subscription="*", kind="TAG", hold_ms=0):
    """PULL_MESSAGE with its own subscription."""
    return frame(11, 1, {
        "consumerGroup": group, "topic": topic, "queueId": str(queue), "queueOffset": str(offset), "maxMsgNums": "32",
        "sysFlag": "6" if hold_ms else "4", "commitOffset": "0", "suspendTimeoutMillis": str(hold_ms), "subscription": subscription,
        "subVersion": "1", "expressionType": kind})


@functools.cache
def held_pull_program():
    program = f"{TOOLS}/held-pull"
    run("cc", "-O2", "-Wall", "-o", program, f"{ROOT}/bench/held-pull.c")
    return program


def held_pulls(port, count):
    """µs from just before each of so many sends until the held pull's answer is there: median and p99."""
    frames = send_frame("HeldPull") + pull_frame("holders", "HeldPull", 0, "0" * 19, hold_ms=15_000)
    text = run(held_pull_program(), "time", str(port), str(count), input=frames, stdout=subprocess.PIPE).stdout
    return percentiles([float(line) for line in text.split()])


def percentiles(times):
    times.sort()
    return [times[len(times) // 2], times[len(times) * 99 // 100]]


def first_send(server, began, patience=3600):
    """Seconds from the start of the process to its first accepted send; None when it ended, or had no more patience."""
    while server.process.poll() is None and time.perf_counter() - began < patience:
        try:
            stream = socket.create_connection(("127.0.0.1", server.port), timeout=1)
            stream.sendall(send_frame("FirstSend"))
            stream.settimeout(5)
            if read_frame(stream)["code"] == 0:
                return time.perf_counter() - began
        except OSError:
            pass
        time.sleep(0.001)
    return None
