"""Linux namespaces that keep the node away from the machine's network, cgroups and kernel settings."""

import os
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from .support import run

BRIDGE = "pods"
NODE_ADDRESS = "10.99.0.1"
POD_NETWORK = "10.99.0.0/24"
SERVICE_NETWORK = "10.96.0.0/16"

DIRECTORY_VARIABLE = "BALSA_NODE_DIR"
# The kubelet demands these values. They apply to the whole machine, so it reads them from ordinary files instead.
KERNEL_SETTINGS = {
    "kernel/keys/root_maxbytes": 25_000_000,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
}


def enter() -> Path:
    """Starts this program again in new namespaces. Only returns there, with a temporary directory."""
    if DIRECTORY_VARIABLE not in os.environ or os.getppid() != 1:
        sys.exit(run_isolated())
    prepare_network()
    prepare_mounts()
    return Path(os.environ[DIRECTORY_VARIABLE])


def run_isolated() -> int:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    unshare = ["unshare", "--net", "--pid", "--mount-proc", "--uts", "--ipc", "--kill-child"]
    # The shell stays process 1 and reaps orphans. When it exits, the kernel ends all processes of the node.
    init = ["bash", "-c", '"$@"; exit', "init"]
    with tempfile.TemporaryDirectory(prefix="balsa-node-", ignore_cleanup_errors=True) as directory:
        environment[DIRECTORY_VARIABLE] = directory
        return subprocess.call([*unshare, *init, *sys.orig_argv], env=environment)


def prepare_network() -> None:
    socket.sethostname("node")
    run("ip", "link", "set", "lo", "up")
    # Without a fixed MAC address, a bridge changes its own as pods come and go.
    run("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:01", "type", "bridge")
    run("ip", "address", "add", f"{NODE_ADDRESS}/24", "dev", BRIDGE)
    run("ip", "link", "set", BRIDGE, "up")
    run("ip", "route", "add", SERVICE_NETWORK, "dev", BRIDGE)


def prepare_mounts() -> None:
    for directory in ("/run", "/var/lib", "/var/log"):
        run("mount", "-t", "tmpfs", "none", directory)

    # crun refuses a mix of both versions of cgroups.
    if os.path.ismount("/sys/fs/cgroup/unified"):
        run("umount", "/sys/fs/cgroup/unified")
    for hierarchy in run("findmnt", "-rn", "-t", "cgroup,cgroup2", "-o", "TARGET").splitlines():
        run("mount", "-o", "remount,bind,ro", hierarchy)

    for setting, value in KERNEL_SETTINGS.items():
        substitute = Path("/run", setting.replace("/", "."))
        substitute.write_text(f"{value}\n")
        run("mount", "--bind", substitute, f"/proc/sys/{setting}")
    run("mount", "--bind", "/dev/null", "/dev/kmsg")
    run("mount", "--make-rshared", "/")
