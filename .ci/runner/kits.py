"""Downloads and builds the foreign clients, Java RocketMQ and the tools of interop/, if their sources have changed."""

import hashlib
import os
import shutil
import subprocess
from pathlib import Path

from s3 import MINIO_PACKAGE

from runner import CACHE, ENDS_WITH_CALLER, INTEROP, Word

JAVA_CLIENTS = ["5.3.3", "4.9.8", "5.5.0"]
# The older releases from which a migration is tested, by level, and the servers, tools and client of each.
OLDER_RELEASES = {"full": ["4.4.0", "5.1.4"], "campaign": ["4.3.2", "4.7.1", "4.9.7"]}
OLDER_JARS = {release: CACHE / f"java-cluster-{release}/lib" for releases in OLDER_RELEASES.values() for release in releases}
JAVA_8 = CACHE / "jvm-8"
JAVA_17 = CACHE / "jvm-17"
JARS = CACHE / "java-cluster/lib"
JARS_5_5 = CACHE / "java-cluster-5.5/lib"
STORECHECK = CACHE / "storecheck/storecheck"
LOADGEN = CACHE / "loadgen/loadgen"
PYTHON = CACHE / "python/bin/python"
GO = CACHE / "go"
KUBERNETES = CACHE / "kubernetes"
ENGINES = CACHE / "engines"
DEBIAN_IMAGE = CACHE / "debian-image/debian.tar"
MINIO = CACHE / "minio/minio"
MAVEN_REPOSITORY = CACHE / "junit/repository"
OPENED = ["java.nio", "sun.nio.ch", "java.lang", "java.util", "jdk.internal.ref"]

Recipes = dict[str, tuple[list[str], str]]

PRELUDE = """
thrice() { "$@" || { sleep 5; "$@"; } || { sleep 20; "$@"; }; }
jars() { MAVEN_OPTS=-XX:TieredStopAtLevel=1 thrice mvn -q -B -ntp -U dependency:copy-dependencies -DoutputDirectory="$1/lib" \\
  -DmarkersDirectory="$1/markers" -DincludeScope=runtime -f "${@:2}"; }
compile() { javac -J-XX:TieredStopAtLevel=1 -encoding UTF-8 -nowarn -d "$1/classes" -cp "$2/lib/*" "${@:3}"; }
"""
# Without optimization, Go compiles in two thirds of the time.
GO_BUILD = """gobuild() { thrice go build -C "$1" -buildvcs=false -gcflags='all=-N -l -dwarf=false' -ldflags='-s -w' "${@:2}"; }
"""
# No JVM here lives long enough to benefit from the optimizing compiler or a concurrent collector.
# No job uses TLS with a Java server, which would spend seconds generating keys.
WRAP_JDK = """wrap_jdk() {
  flags=(-XX:TieredStopAtLevel=1 -XX:+NeverActAsServerClassMachine -XX:+UseTransparentHugePages -XX:-UsePerfData
    -XX:-PrintWarnings -XX:+UnlockDiagnosticVMOptions -XX:-BytecodeVerificationRemote -Dtls.server.mode=disabled)
  printf '#!/bin/sh\\nexec %s %s "$@"\\n' "$(command -v java)" "${flags[*]} ${*:2}" > "$1/java"
  printf '#!/bin/sh\\nexec %s %s "$@"\\n' "$(command -v javac)" "${flags[*]/#/-J}" > "$1/javac"
  chmod +x "$1"/java*
}
"""
# For each directory of the cache: its sources, relative to interop/, and the script that fills it ($1). The scripts run one
# at a time, because Maven does not lock its repository.
RECIPES: Recipes = {
    # Without these options, the JVM adds warnings about RocketMQ's libraries to each program's output.
    "jvm": ([], WRAP_JDK + 'wrap_jdk "$1" --enable-native-access=ALL-UNNAMED --sun-misc-unsafe-memory-access=allow'),
    # The comparisons of mqadmin catch `System.exit` with a security manager, which Java 24 and later lack.
    JAVA_17.name: (
        [],
        WRAP_JDK
        + """thrice micromamba create -q -y --no-deps -r "$1/mamba" -p "$1/env" --override-channels -c conda-forge \\
          openjdk=17.0.18 libzlib
        rm -r "$1/mamba"; PATH=$1/env/lib/jvm/bin:$PATH wrap_jdk "$1" """,
    ),
    "java-cluster": (["java-cluster/pom.xml"], 'jars "$1" java-cluster/pom.xml'),
    "java-cluster-5.5": (["java-cluster/pom-5.5.xml"], 'jars "$1" java-cluster/pom-5.5.xml'),
    **{
        f"java-{version}": (
            ["clients/java"],
            f'jars "$1" clients/java/pom.xml -Drocketmq.version={version}; compile "$1" "$1" clients/java/Kit.java',
        )
        for version in JAVA_CLIENTS
    },
    "java-grpc": (["clients/java-grpc"], 'jars "$1" clients/java-grpc/pom.xml; compile "$1" "$1" clients/java-grpc/*.java'),
    "go-grpc": (["clients/go-grpc"], GO_BUILD + 'gobuild clients/go-grpc -o "$1" . ./endpoints'),
    # Its module has the same name as that of the remoting client.
    "python-grpc": (
        ["clients/python-grpc/requirements.txt"],
        'python3 -m venv "$1"; thrice "$1/bin/pip" install -q -r clients/python-grpc/requirements.txt',
    ),
    "node-grpc": (
        ["clients/node-grpc/package.json", "clients/node-grpc/package-lock.json"],
        'cp clients/node-grpc/package*.json "$1"; cd "$1"; thrice npm ci --no-audit --no-fund',
    ),
    "rust-grpc": (
        ["clients/rust-grpc", "../examples/rust/src"],
        """thrice cargo build --locked --manifest-path clients/rust-grpc/Cargo.toml --target-dir "$1/target"
        mv "$1"/target/debug/{kit,hello,endpoints} "$1"; rm -r "$1/target" """,
    ),
    # The examples use the jars, modules and environments of the kits. Only the remoting ones have their own.
    "examples": (
        ["../examples/java/src", "../examples/go/main.go", "clients/java-grpc/pom.xml", "clients/go-grpc/go.mod"],
        GO_BUILD
        + """compile "$1" "$1/../java-grpc" ../examples/java/src/main/java/*.java
        gobuild clients/go-grpc -o "$1/hello-go" ../../../examples/go/main.go""",
    ),
    "java-remoting": (
        ["../examples/java-remoting/pom.xml", "../examples/java-remoting/src"],
        'cd ../examples/java-remoting; jars "$1" pom.xml; compile "$1" "$1" src/main/java/*.java',
    ),
    "spring-boot": (
        ["../examples/spring-boot/pom.xml", "../examples/spring-boot/src"],
        """cd ../examples/spring-boot; jars "$1" pom.xml; compile "$1" "$1" src/main/java/example/*.java
        cp src/main/resources/* "$1/classes" """,
    ),
    "programs": (
        ["programs/java", "programs/java4", "exchange/Exchange.java", "java-cluster/pom.xml", "../golden/recorder/src"],
        """recorder=../golden/recorder/src/main/java
        compile "$1" "$1/../java-cluster" -sourcepath $recorder $recorder/golden/Stores.java
        compile "$1" "$1/../java-cluster" programs/java/*.java exchange/Exchange.java
        compile "$1" "$1/../java-4.9.8" programs/java4/*.java""",
    ),
    # The exchange jobs start about 170 client JVMs. A class data archive of the classes that one loads shortens each start.
    # The training run reaches no server, and fails after it has loaded them. The client needs a non-loopback address.
    "exchange-archive": (
        ["clients/java", "exchange/Exchange.java"],
        """cache=$(dirname "$1"); lib="$cache/java-5.3.3/lib/*"
        network='ip link set lo up; ip link add eth0 up type veth peer name eth1; ip address add 192.0.2.9/24 dev eth0
          ip link set eth1 up; exec "$@"'
        unshare -n sh -ec "$network" sh "$cache/jvm/java" -XX:DumpLoadedClassList="$1/classes.txt" -Duser.home="$1" \\
          -cp "$lib:$cache/programs/classes" Exchange dump "$1" addr=127.0.0.1:1 out="$1/dump" || true
        "$cache/jvm/java" -Xshare:dump -XX:SharedClassListFile="$1/classes.txt" -XX:SharedArchiveFile="$1/client.jsa" -cp "$lib"
        """,
    ),
    "go": (
        ["clients/go", "programs/go"],
        GO_BUILD
        + """cp clients/go/* programs/go/*.go "$1"
        for program in main Crossing Ordered Resets Roles Switches; do gobuild "$1" "$program.go"; done
        gobuild programs/go/secured -o "$1/secured" .""",
    ),
    "python": (
        ["clients/python/requirements.txt"],
        'python3 -m venv "$1"; thrice "$1/bin/pip" install -q -r clients/python/requirements.txt',
    ),
    "node": (["clients/node"], 'cp clients/node/* "$1"; cd "$1"; thrice npm ci --no-audit --no-fund'),
    # Unpacked, not installed: the package would start a service.
    "prometheus": (
        [],
        """cd "$1"; apt-get download prometheus || { thrice apt-get update -qq; thrice apt-get download prometheus; }
        dpkg -x prometheus_*.deb .; rm prometheus_*.deb; usr/bin/promtool --version""",
    ),
    "pages": (
        ["../crates/console/web/package.json", "../crates/console/web/package-lock.json"],
        'cp ../crates/console/web/package*.json "$1"; cd "$1"; thrice npm ci --no-audit --no-fund',
    ),
    "image": (
        ["../distribution/docker/system-layer.sh"],
        'thrice sh ../distribution/docker/system-layer.sh "$(dpkg --print-architecture)" "$1/system"',
    ),
    **{
        Path(tool).name: (
            [tool],
            f"""CARGO_PROFILE_RELEASE_OPT_LEVEL=1 CARGO_PROFILE_RELEASE_DEBUG=false cargo build --release --locked \\
              --manifest-path {tool}/Cargo.toml --target-dir "$1/target" --config profile.release.package.clap_builder.opt-level=0
            mv "$1/target/release/$0" "$1"; rm -r "$1/target" """,
        )
        for tool in ["storecheck", "../bench/loadgen"]
    },
}
# What the gate needs of them.
GATE_RECIPES: Recipes = {
    name: RECIPES[name]
    for name in ["jvm", "java-cluster", *(f"java-{version}" for version in JAVA_CLIENTS), "java-grpc", "python-grpc"]
    + ["programs", "exchange-archive", "pages", "storecheck"]
}
# Only the jobs with the chart need these programs, and micromamba. They are static, so their packages' dependencies are left out.
KUBERNETES_RECIPES: Recipes = {
    "kubernetes": (
        [],
        """thrice micromamba create -q -y --no-deps -r "$1/mamba" -p "$1/mamba/env" --override-channels -c conda-forge \\
          kubernetes-helm=4.2.0 kubernetes-{server,node,client}=1.34.3 etcd=3.4.16 coredns=1.8.4
        mv "$1"/mamba/env/bin/{helm,kube-{apiserver,controller-manager,scheduler,proxy},kubelet,kubectl,etcd,coredns} "$1"
        rm -r "$1/mamba" """,
    ),
}
# Debian 12's Docker is too old for Compose 2 and the containerd image store, so some packages come from Debian 13.
DEBIAN_13 = """cd "$1"; mkdir -p apt/lists/partial
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" > apt/sources.list
debian_13() { apt-get -qq -o Dir::Etc::SourceList="$PWD/apt/sources.list" -o Dir::Etc::SourceParts=/dev/null \\
  -o Dir::State="$PWD/apt" -o Dir::State::status=/dev/null -o Dir::Cache="$PWD/apt" -o APT::Sandbox::User=root "$@"; }
thrice debian_13 update
"""
# Unpacked, not installed: the packages would start services. Debian 13's runc needs a newer C library.
ENGINE_RECIPES: Recipes = {
    ENGINES.name: (
        [],
        "thrice apt-get update -qq\n"
        + DEBIAN_13
        + """thrice debian_13 download docker.io docker-cli docker-buildx docker-compose containerd tini
        thrice apt-get -qq download runc containernetworking-plugins busybox-static iptables libip4tc2 libip6tc2 \\
          libnetfilter-conntrack3 libnfnetlink0
        for package in *.deb; do dpkg -x "$package" debian; done
        rm -r apt *.deb; mkdir bin
        ln -s "$1"/debian/usr/sbin/{dockerd,docker-proxy,runc} "$1"/debian/usr/bin/{docker,containerd*,ctr} bin
        ln -s "$1/debian/usr/bin/tini-static" bin/docker-init
        libraries=$(echo "$1"/debian/usr/lib/*-linux-gnu)
        for name in {iptables,ip6tables}{,-save,-restore}; do
          printf '#!/bin/sh\\nLD_LIBRARY_PATH=%s XTABLES_LIBDIR=%s/xtables exec %s %s "$@"\\n' "$libraries" "$libraries" \\
            "$1/debian/usr/sbin/xtables-nft-multi" "$name" > "bin/$name"
          chmod +x "bin/$name"
        done""",
    ),
}
# A stand-in for debian:stable-slim. Its only apt source has the packages that the Dockerfile downloads, so that the
# unchanged Dockerfile builds without a network.
DEBIAN_IMAGE_RECIPES: Recipes = {
    DEBIAN_IMAGE.parent.name: (
        ["../distribution/docker/system-layer.sh"],
        DEBIAN_13
        + """thrice apt-get -qq download debootstrap; dpkg -x debootstrap_*.deb .
        DEBOOTSTRAP_DIR=$1/usr/share/debootstrap usr/sbin/debootstrap --variant=minbase trixie "$1/root" "$mirror"
        mkdir -p root/srv/mirror/partial
        thrice debian_13 -y -o Dir::Cache::Archives="$1/root/srv/mirror" --download-only --no-install-recommends install \\
          base-files bash binutils busybox ca-certificates coreutils curl libc-bin libc6 libgcc-s1 libtinfo6 \\
          netcat-traditional openssl
        (cd root/srv/mirror; dpkg-scanpackages . > Packages)
        echo 'deb [trusted=yes] copy:/srv/mirror ./' > root/etc/apt/sources.list
        rm -f root/var/cache/apt/archives/*.deb root/var/lib/apt/lists/*_*
        tar -C root --one-file-system -cf debian.tar .
        rm -r --one-file-system root apt usr *.deb""",
    ),
}
# As with Kubernetes, only the jobs of tiered storage need this program.
S3_RECIPES: Recipes = {
    "minio": (
        [],
        f"""thrice micromamba create -q -y --no-deps -r "$1/mamba" -p "$1/mamba/env" --override-channels -c conda-forge \\
          {MINIO_PACKAGE}
        mv "$1/mamba/env/bin/minio" "$1"; rm -r "$1/mamba" """,
    ),
}
# A Maven repository with which examples/testing builds offline. Surefire fetches its JUnit runner only if it has test
# classes, so the recipe runs Maven's tests, with a tag that none of them has.
JUNIT_RECIPES: Recipes = {
    "junit": (
        ["../examples/testing/pom.xml"],
        """mkdir "$1/project"; cp -r ../examples/testing/{pom.xml,src} "$1/project"
        MAVEN_OPTS=-XX:TieredStopAtLevel=1 thrice mvn -q -B -ntp -U -Dmaven.repo.local="$1/repository" -f "$1/project" \\
          test -Dgroups=unused
        rm -r "$1/project" """,
    ),
}
# Only the jobs of other platforms need these. The arm64 standard library is built from rust-src.
CROSS_RECIPES: Recipes = {
    "cross-rust": (
        [],
        """thrice micromamba create -q -y --no-deps -r "$1/mamba" -p "$1/env" --override-channels -c conda-forge \\
          {rust,rust-src,rust-std-x86_64-unknown-linux-gnu,rust-std-aarch64-apple-darwin}=1.100
        rm -r "$1/mamba"
        debian() { DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \\
          qemu-user gcc-aarch64-linux-gnu libc6-dev-arm64-cross; }
        debian || { thrice apt-get update -qq; thrice debian; }""",
    ),
}
# Only the jobs with older releases need these. They run on Java 8, as they do in production.
OLDER_RECIPES: Recipes = {
    JAVA_8.name: (
        [],
        """thrice micromamba create -q -y --no-deps -r "$1/mamba" -p "$1/env" --override-channels -c conda-forge openjdk=8.0.472
        rm -r "$1/mamba"; mkdir "$1/bin"
        flags=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:+UseTransparentHugePages -XX:-UsePerfData -Xverify:none
          -XX:+IgnoreUnrecognizedVMOptions -Dtls.server.mode=disabled)
        # The launcher of Java 8 then ignores --add-opens.
        printf '#!/bin/sh\\nexec %s %s "$@"\\n' "$1/env/bin/java" "${flags[*]}" > "$1/bin/java"
        chmod +x "$1/bin/java" """,
    ),
    **{
        f"java-cluster-{release}": (
            ["java-cluster/pom-older.xml"],
            f'jars "$1" java-cluster/pom-older.xml -Drocketmq.version={release}',
        )
        for release in OLDER_JARS
    },
    "programs-8": (["programs/java8"], 'compile "$1" "$1/../java-cluster-4.3.2" --release 8 programs/java8/*.java'),
}


def install(logs: Path, recipes: Recipes = RECIPES) -> None:
    versions = subprocess.check_output("java --version; go version; node --version; python3 --version; rustc -V", shell=True)
    for name, (sources, script) in recipes.items():
        directory, log = CACHE / name, logs / f"{name}.out"
        files = [path for source in sources for path in [INTEROP / source, *sorted((INTEROP / source).rglob("*"))]]
        contents = [path.read_bytes() for path in files if path.is_file() and "target" not in path.relative_to(INTEROP).parts]
        stamp = directory / hashlib.sha256(b"".join([versions, (PRELUDE + script).encode(), *contents])).hexdigest()
        if stamp.exists():
            continue
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        with open(log, "w") as out:
            command = [*ENDS_WITH_CALLER, "bash", "-ec", PRELUDE + script, name, str(directory)]
            status = subprocess.call(command, cwd=INTEROP, stdout=out, stderr=out)
        assert status == 0, f"cannot install {name}:\n{log.read_text()[-2000:]}"
        stamp.touch()


def java(home: Path, jars: str = "java-cluster") -> list[Word]:
    """The command line of a JVM with the programs of interop/ and one release's jars on its class path."""
    opens = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED]
    path = f"{CACHE}/programs/classes:{CACHE}/{jars}/classes:{CACHE}/{jars}/lib/*"
    return ["java", "-Xmx512m", f"-Duser.home={home}", f"-Drocketmq.home.dir={home}", *opens, "-cp", path]


def older_java(home: Path, release: str) -> list[Word]:
    """Like `java`, for 5.3.3 or one of OLDER_JARS, and the programs for Java 8."""
    jars = JARS if release == "5.3.3" else OLDER_JARS[release]
    path = f"{CACHE}/programs-8/classes:{jars}/*"
    return [JAVA_8 / "bin/java", "-Xmx512m", f"-Duser.home={home}", f"-Drocketmq.home.dir={home}", "-cp", path]


def version(release: str) -> tuple[int, ...]:
    return tuple(map(int, release.split(".")))


def on_java_17() -> dict[str, Word]:
    """The environment in which a job's `java` and `javac` are those of Java 17."""
    return {"PATH": f"{JAVA_17}:{os.environ['PATH']}"}
