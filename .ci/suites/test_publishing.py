"""The scripts of the release workflow, with the binary under test and a registry on loopback."""

import json
import os
import platform

import pytest
from runner import CACHE, RAPTORMQ, VERSION, Word, kits
from runner.job import Job
from runner.kubernetes import CERTIFICATE
from runner.machine import Process, until
from runner.result import Failure

TARGET = f"{platform.machine()}-unknown-linux-gnu"
HOST = "127.0.0.1:5000"
IMAGE = f"{HOST}/owner/raptormq:{VERSION}"
# The password is "secret".
HTPASSWD = "publisher:$2b$04$vKHhEAO10wvPtH2ThFnl8O9xop8TUxuaalDDd8badmQy/tt6kPN9y"
# Unpacked, not installed: the package would start a service.
DOWNLOAD_REGISTRY = """
cd "$1"; apt-get download docker-registry || { thrice apt-get update -qq; thrice apt-get download docker-registry; }
dpkg -x docker-registry_*.deb .; rm docker-registry_*.deb
"""
COPY_CHECKOUT = """
mkdir -p "$0"
git ls-files -z Cargo.toml LICENSE NOTICE THIRD-PARTY-LICENSES distribution docs packaging | xargs -0 cp -P --parents -t "$0"
install -D "$1" "$0/target/$2/dist/raptormq"
"""


@pytest.mark.job(cores=0.2, minutes=0.5, stage="build")
def test_publishing_kit(job: Job) -> None:
    """Downloads a container registry."""
    kits.install(job.directory, {"registry": ([], DOWNLOAD_REGISTRY)})
    job.result.passed += 1


@pytest.mark.job(cores=1, minutes=1, needs=["binary", "kits", "helm_kit", "publishing_kit"])
def test_publishing(job: Job) -> None:
    """The release scripts build all files with their checksums, and push an image and a chart that uses it."""
    start_registry(job)
    checkout = Checkout(job)
    for step in [check_tag, build, push, pull]:
        step(checkout)
        job.result.passed += 1


class Checkout:
    """A copy of the files that the scripts read."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.directory = job.directory / "checkout"
        job.succeeds(job.start("copy", "sh", "-ec", COPY_CHECKOUT, self.directory, RAPTORMQ, TARGET))

    def sh(self, script: str) -> str:
        process = self._run(script)
        assert process.status == 0, process.ending()
        return process.output

    def rejects(self, script: str, reason: str) -> None:
        process = self._run(script)
        self.job.check(process.status != 0 and reason in process.output, Failure(process.ending()))

    def _run(self, script: str) -> Process:
        env: dict[str, Word] = {
            "PATH": f"{self.directory}/packaging/release:{kits.KUBERNETES}:{os.environ['PATH']}",
            "REGISTRY": f"{HOST}/Owner",
            "REGISTRY_USER": "publisher",
            "SSL_CERT_FILE": self.job.directory / "registry.crt",
        }
        return self.job.run("sh", "env", "-C", self.directory, "sh", "-ec", script, **env)


def start_registry(job: Job) -> None:
    files = job.directory / "registry"
    job.succeeds(job.start("certificate", "sh", "-ec", CERTIFICATE, f"{files}.key", f"{files}.crt"))
    files.with_suffix(".users").write_text(HTPASSWD)
    config = {
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": str(files)}},
        "auth": {"htpasswd": {"realm": "test", "path": f"{files}.users"}},
        "http": {"addr": HOST, "tls": {"key": f"{files}.key", "certificate": f"{files}.crt"}},
    }
    files.with_suffix(".json").write_text(json.dumps(config))
    registry = job.start("registry", CACHE / "registry/usr/bin/docker-registry", "serve", f"{files}.json")
    until("the registry listens", lambda: "listening on" in registry.output)


def check_tag(checkout: Checkout) -> None:
    checkout.sh(f"echo '## {VERSION} (unreleased)' > CHANGELOG.md")
    checkout.rejects("check-tag.sh v0.0.1", "Cargo.toml has the version")
    checkout.rejects(f"check-tag.sh v{VERSION}", "CHANGELOG.md needs")
    checkout.sh(f"echo '## {VERSION} (2027-01-01)' > CHANGELOG.md; check-tag.sh v{VERSION}")


def build(checkout: Checkout) -> None:
    github = f"GITHUB_SERVER_URL=https://{HOST} GITHUB_REPOSITORY=owner/raptormq"
    checkout.sh(f"{github} DPKG_DEB_COMPRESSOR_LEVEL=0 package.sh {TARGET} --system {CACHE}/image/system --gzip 1; assemble.sh")
    verified = checkout.sh("cd target/artifacts; sha256sum --check SHA256SUMS")
    for suffix in [".tar.gz", ".deb", ".rpm", ".tar", "-chart.tgz"]:
        assert f"{suffix}: OK" in verified, verified
    assert VERSION in checkout.sh(f"tar -xf target/artifacts/*.tar.gz; raptormq-{VERSION}/bin/raptormq --version")


def push(checkout: Checkout) -> None:
    checkout.rejects("REGISTRY_PASSWORD=wrong push.sh", "invalid username/password")
    checkout.sh("REGISTRY_PASSWORD=secret push.sh")
    checkout.rejects("truncate -s 1 target/artifacts/*.deb; REGISTRY_PASSWORD=secret push.sh", ".deb: FAILED")


def pull(checkout: Checkout) -> None:
    checkout.sh(f"skopeo copy --src-creds publisher:secret docker://{IMAGE} oci:pulled:image")
    assert f'"org.opencontainers.image.source": "https://{HOST}/owner/raptormq"' in checkout.sh("skopeo inspect oci:pulled:image")
    assert VERSION in checkout.sh("umoci raw unpack --image pulled:image root; chroot root /usr/bin/raptormq --version")
    checkout.sh(f"helm registry login {HOST} --username publisher --password secret")
    chart = f"oci://{HOST}/owner/charts/raptormq --version {VERSION}"
    assert f'image: "{IMAGE}"' in checkout.sh(f"helm template mq {chart} --kube-version 1.34.0")
    assert f"defaultImage: {HOST}/owner/raptormq\n" in checkout.sh(f"helm show chart {chart}")
