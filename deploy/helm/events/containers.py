"""Configures containerd, builds its images, and kills its containers."""

import hashlib
import json
import os
import platform
import re
import shutil
import signal
import subprocess
import tarfile
import tempfile
from pathlib import Path

from .isolation import BRIDGE, POD_NETWORK, SERVICE_NETWORK
from .support import run

SOCKET = "/run/balsa-containerd.sock"
SANDBOX_IMAGE = "busybox:events"
CNI_DIRECTORY = Path(os.environ.get("CNI_PATH", "/usr/lib/cni"))


def ctr(*arguments: str | Path) -> str:
    return run("ctr", "--address", SOCKET, "--namespace", "k8s.io", *arguments)


def configure(directory: Path) -> None:
    """Writes containerd.toml and the files that it names. Without cgroups, limits of pods have no effect."""
    runtime = directory / "crun"
    runtime.write_text(f'#!/bin/sh\nexec "{shutil.which("crun")}" --cgroup-manager=disabled "$@"\n')
    runtime.chmod(0o755)

    addresses = {"type": "host-local", "subnet": POD_NETWORK, "routes": [{"dst": SERVICE_NETWORK}]}
    bridge = {"type": "bridge", "bridge": BRIDGE, "isGateway": True, "hairpinMode": True, "ipam": addresses}
    network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}
    (directory / "cni").mkdir()
    (directory / "cni/pods.conflist").write_text(json.dumps(network))

    (directory / "containerd.toml").write_text(f"""
        version = 2
        root = "{directory}/images"
        grpc.address = "{SOCKET}"
        disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]

        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{SANDBOX_IMAGE}"
        disable_apparmor = true
        disable_cgroup = true
        restrict_oom_score_adj = true
        cni = {{ bin_dir = "{CNI_DIRECTORY}", conf_dir = "{directory}/cni" }}

        [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
        runtime_type = "io.containerd.runc.v2"
        options = {{ BinaryName = "{runtime}" }}
    """)


def import_image(name: str, binaries: list[Path], command: list[str]) -> None:
    """Creates an image that has only the binaries, in /usr/local/bin, and their shared libraries."""
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        digest = write_layer(directory / "layer.tar", binaries)
        config = {
            "os": "linux",
            "architecture": "arm64" if platform.machine() == "aarch64" else "amd64",
            "config": {"Cmd": command, "Env": ["PATH=/usr/local/bin"]},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        }
        manifest = [{"RepoTags": [name], "Config": "config.json", "Layers": ["layer.tar"]}]
        (directory / "config.json").write_text(json.dumps(config))
        (directory / "manifest.json").write_text(json.dumps(manifest))

        run("tar", "-cf", "image.tar", "manifest.json", "config.json", "layer.tar", cwd=directory)
        ctr("images", "import", directory / "image.tar")


def write_layer(path: Path, binaries: list[Path]) -> str:
    """Returns the digest of the new layer."""
    # ldd fails for static binaries.
    linkage = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=False).stdout
    with tarfile.open(path, "w", dereference=True) as layer:
        for binary in binaries:
            layer.add(binary, f"usr/local/bin/{binary.name}")
        for loader in set(re.findall(r"^\s+(/\S+) \(0x", linkage, re.MULTILINE)):
            layer.add(loader)
        # The image has no cache of the loader, so a library that lies with a compiler would not be found there.
        for name, library in set(re.findall(r"(\S+) => (/\S+) \(0x", linkage)):
            layer.add(library, f"usr/lib/{name}")
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def kill(container_ids: list[str]) -> None:
    """Sends SIGKILL to the containers at the same moment."""
    rows = [line.split() for line in ctr("tasks", "list").splitlines()[1:]]
    pids = {row[0]: int(row[1]) for row in rows}
    for container_id in container_ids:
        os.kill(pids[container_id], signal.SIGKILL)
