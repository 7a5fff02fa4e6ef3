#!/usr/bin/env python3
"""Builds the Dockerfile's image without a container engine and without root, on Debian.

The result is an OCI archive for the binary's architecture, which `docker load`, podman and skopeo read.
"""

import argparse
import gzip
import hashlib
import io
import json
import os
import shlex
import subprocess
import sys
import tarfile
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any

HERE = Path(__file__).resolve().parent
# In an installation, its own binary. In the repository, the output of `cargo build --profile dist`.
INSTALLED_BINARY = HERE.parent / "bin/raptormq"
DEFAULT_BINARY = INSTALLED_BINARY if INSTALLED_BINARY.exists() else HERE.parent.parent / "target/dist/raptormq"
# By e_machine of the ELF header.
ARCHITECTURES = {b"\x3e\0": "amd64", b"\xb7\0": "arm64"}
MEDIA = "application/vnd.oci.image"
Json = dict[str, Any]


@dataclass
class Layer:
    """A COPY instruction in the Dockerfile."""

    name: str
    target: PurePosixPath
    uid: int
    gid: int


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, nargs="?", default=DEFAULT_BINARY, help="for amd64 or arm64; default: %(default)s")
    parser.add_argument("archive", type=Path, help="the file to write")
    parser.add_argument("--tag", default="raptormq:latest", metavar="NAME:TAG", help="default: %(default)s")
    parser.add_argument("--source", metavar="URL", help="the repository, for the label org.opencontainers.image.source")
    parser.add_argument("--system", type=Path, metavar="DIR", help="output of system-layer.sh; avoids the download")
    parser.add_argument("--gzip", type=int, choices=range(10), default=6, metavar="LEVEL", help="default: %(default)s")
    options = parser.parse_intermixed_args()
    architecture = architecture_of(options.binary)
    layers, config = last_stage((HERE / "Dockerfile").read_text())
    if options.source:
        config["Labels"]["org.opencontainers.image.source"] = options.source
    with tempfile.TemporaryDirectory() as work:
        if options.system:
            Path(work, "system").symlink_to(options.system.resolve(strict=True))
        else:
            subprocess.run(["sh", HERE / "system-layer.sh", architecture, f"{work}/system"], check=True)
        subprocess.run(["sh", HERE / "raptormq-layers.sh", options.binary, work], check=True)
        tars = [pack(Path(work, layer.name).resolve(), layer) for layer in layers]
    packed = [gzip.compress(tar, options.gzip, mtime=0) for tar in tars]
    rootfs = {"type": "layers", "diff_ids": [digest(tar) for tar in tars]}
    created = creation_time(options.binary)
    history = [{"created": created, "created_by": f"COPY /layers/{layer.name} {layer.target}"} for layer in layers]
    image: Json = {"architecture": architecture, "os": "linux", "config": config, "rootfs": rootfs}
    image |= {"created": created, "history": history}
    name = options.tag if ":" in options.tag.rpartition("/")[2] else f"{options.tag}:latest"
    write(options.archive, name, image, packed)
    compressed, unpacked = (sum(map(len, blobs)) / 1e6 for blobs in (packed, tars))
    print(f"{options.archive}: {name} for linux/{architecture}, {compressed:.1f} MB compressed, {unpacked:.1f} MB unpacked")


def architecture_of(binary: Path) -> str:
    with binary.open("rb") as file:
        header = file.read(20)
    if not header.startswith(b"\x7fELF") or header[18:] not in ARCHITECTURES:
        raise ValueError(f"{binary} is not a Linux executable for amd64 or arm64; specify a raptormq binary")
    return ARCHITECTURES[header[18:]]


def creation_time(binary: Path) -> str:
    """The time of the binary's build, so that the same binary gives the same image."""
    seconds = os.environ.get("SOURCE_DATE_EPOCH") or str(int(binary.stat().st_mtime))
    if not seconds.isdecimal():
        raise ValueError(f"SOURCE_DATE_EPOCH is {seconds!r}; set it to the seconds since 1970, or unset it")
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(int(seconds)))


def full_name(name: str) -> str:
    """Adds the registry and the namespace that Docker assumes. Its containerd image store finds only such names."""
    registry, slash, repository = name.partition("/")
    has_registry = slash and ("." in registry or ":" in registry or registry == "localhost")
    if not has_registry:
        registry, repository = "docker.io", name
    if registry == "docker.io" and "/" not in repository:
        repository = f"library/{repository}"
    return f"{registry}/{repository}"


def last_stage(dockerfile: str) -> tuple[list[Layer], Json]:
    """The layers and the configuration that the lines after `FROM scratch` describe."""
    layers: list[Layer] = []
    config: Json = {"Env": [], "Labels": {}, "ExposedPorts": {}}
    for line in dockerfile[dockerfile.index("\nFROM scratch\n") :].splitlines()[2:]:
        words = shlex.split(line, comments=True)
        flags = dict(word[2:].split("=") for word in words if word.startswith("--") and "=" in word)
        match words:
            case []:
                pass
            case ["COPY", "--from=layers", *_, source, target]:
                uid, gid = map(int, flags.get("chown", "0:0").split(":"))
                layers.append(Layer(source.removeprefix("/layers/"), PurePosixPath(target), uid, gid))
            case ["ENV", *pairs]:
                config["Env"] += pairs
            case ["LABEL", *pairs]:
                config["Labels"] |= dict(pair.split("=", 1) for pair in pairs)
            case ["VOLUME", *paths]:
                config["Volumes"] = {path: {} for path in paths}
            case ["EXPOSE", *ports]:
                config["ExposedPorts"] |= {f"{port}/tcp": {} for port in ports}
            case ["USER" | "WORKDIR" | "STOPSIGNAL" as key, value]:
                config[{"USER": "User", "WORKDIR": "WorkingDir", "STOPSIGNAL": "StopSignal"}[key]] = value
            case ["ENTRYPOINT", *_]:
                config["Entrypoint"] = json.loads(line.removeprefix("ENTRYPOINT"))
            case ["HEALTHCHECK", *_]:
                check = {"Test": ["CMD", *json.loads(line.partition(" CMD ")[2])], "Retries": int(flags.pop("retries"))}
                times_ns = {key.title().replace("-", ""): int(text.removesuffix("s")) * 10**9 for key, text in flags.items()}
                config["Healthcheck"] = check | times_ns
            case _:
                raise ValueError(f"unsupported Dockerfile instruction, use a container engine: {line}")
    return layers, config


def pack(directory: Path, layer: Layer) -> bytes:
    """A tar archive without local owners and timestamps, so that its digest is reproducible."""

    def neutral(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid, entry.gid, entry.uname, entry.gname, entry.mtime = layer.uid, layer.gid, "", "", 0
        return entry

    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        tar.add(directory, str(layer.target.relative_to("/")), filter=neutral)
    return out.getvalue()


def write(archive: Path, name: str, image: Json, layers: list[bytes]) -> None:
    config = encode(image)
    described = [describe("layer.v1.tar+gzip", layer) for layer in layers]
    head = {"schemaVersion": 2, "mediaType": f"{MEDIA}.manifest.v1+json"}
    manifest = encode({**head, "config": describe("config.v1+json", config), "layers": described})
    names = {"org.opencontainers.image.ref.name": name, "io.containerd.image.name": full_name(name)}
    entry = describe("manifest.v1+json", manifest) | {"annotations": names}
    files = {
        "oci-layout": encode({"imageLayoutVersion": "1.0.0"}),
        "index.json": encode({"schemaVersion": 2, "manifests": [entry]}),
        # Docker's older image store reads this instead of the index.
        "manifest.json": encode([{"Config": path(config), "RepoTags": [name], "Layers": list(map(path, layers))}]),
        **{path(blob): blob for blob in [manifest, config, *layers]},
    }
    with tarfile.open(archive, "w") as tar:
        for file, data in files.items():
            header = tarfile.TarInfo(file)
            header.size = len(data)
            tar.addfile(header, io.BytesIO(data))


def describe(kind: str, blob: bytes) -> Json:
    return {"mediaType": f"{MEDIA}.{kind}", "digest": digest(blob), "size": len(blob)}


def digest(blob: bytes) -> str:
    return f"sha256:{hashlib.sha256(blob).hexdigest()}"


def path(blob: bytes) -> str:
    return "blobs/" + digest(blob).replace(":", "/")


def encode(value: object) -> bytes:
    return json.dumps(value).encode()


if __name__ == "__main__":
    try:
        main()
    except subprocess.CalledProcessError as failed:
        sys.exit(failed.returncode)
    except (OSError, ValueError) as error:
        sys.exit(f"build-image.py: {error}")
