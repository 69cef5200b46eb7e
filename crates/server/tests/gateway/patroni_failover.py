"""Runs Patroni with three PostgreSQL servers on three etcd members with auth, all on loopback.

Does a switchover and a failover, and kills the etcd leader as each begins. docs/testing.md has the command.

Usage: patroni_failover.py PATH_OF_ETCD
"""

import base64
import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

import psutil
import psycopg

NAMES = ["n1", "n2", "n3"]
PASSWORD = "secret"
TIMEOUT_SECONDS = 120
# PostgreSQL refuses to run as root.
USER = "nobody" if os.getuid() == 0 else None
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def free_addresses(count):
    """Returns `count` dictionaries with a free address for each name."""
    with contextlib.ExitStack() as sockets:

        def address():
            listener = sockets.enter_context(socket.create_server(("127.0.0.1", 0)))
            return f"127.0.0.1:{listener.getsockname()[1]}"

        return [{name: address() for name in NAMES} for _ in range(count)]


CLIENT, PEER, REST, SQL = free_addresses(4)


def request(url, body=None):
    data = None if body is None else json.dumps(body).encode()
    with HTTP.open(url, data, timeout=60) as response:
        return response.read().decode()


def wait_for(what, condition):
    """Returns the first true result of `condition`. Errors of servers that are not ready count as false."""
    start = time.monotonic()
    while time.monotonic() - start < TIMEOUT_SECONDS:
        with contextlib.suppress(OSError, psycopg.Error):
            if result := condition():
                print(f"{what} after {time.monotonic() - start:.1f} s", flush=True)
                return result
        time.sleep(0.2)
    raise TimeoutError(what)


def kill_with_children(process):
    if process.poll() is None:
        parent = psutil.Process(process.pid)
        for each in [parent, *parent.children(recursive=True)]:
            with contextlib.suppress(psutil.NoSuchProcess):
                each.kill()
        process.wait()


class Etcd:
    def __init__(self, binary, directory):
        self.binary, self.directory, self.processes = binary, directory, {}

    def start(self, name):
        flags = {
            "name": name,
            "data-dir": self.directory / f"{name}.etcd",
            "listen-client-urls": f"http://{CLIENT[name]}",
            "advertise-client-urls": f"http://{CLIENT[name]}",
            "listen-peer-urls": f"http://{PEER[name]}",
            "initial-advertise-peer-urls": f"http://{PEER[name]}",
            "initial-cluster": ",".join(f"{other}=http://{PEER[other]}" for other in NAMES),
        }
        with open(self.directory / f"{name}.etcd.log", "a") as log:
            command = [self.binary, *(f"--{flag}={value}" for flag, value in flags.items())]
            self.processes[name] = subprocess.Popen(command, stderr=log)

    def wait_healthy(self):
        wait_for("etcd is healthy", lambda: all(request(f"http://{CLIENT[name]}/health") for name in NAMES))

    def enable_auth(self):
        """Creates the user `patroni`, which may only use its own keys."""
        key, end = (base64.b64encode(key).decode() for key in [b"/service/", b"/service0"])
        for path, body in [
            ("user/add", {"name": "root", "password": PASSWORD}),
            ("user/grant", {"user": "root", "role": "root"}),
            ("role/add", {"name": "patroni"}),
            ("role/grant", {"name": "patroni", "perm": {"permType": "READWRITE", "key": key, "range_end": end}}),
            ("user/add", {"name": "patroni", "password": PASSWORD}),
            ("user/grant", {"user": "patroni", "role": "patroni"}),
            ("enable", {}),
        ]:
            request(f"http://{CLIENT['n1']}/v3/auth/{path}", body)

    @contextlib.contextmanager
    def leader_killed(self):
        def leaders():
            return [
                name for name in NAMES if "\netcd_server_is_leader 1\n" in request(f"http://{CLIENT[name]}/metrics")
            ]

        leader = wait_for("etcd has a leader", leaders)[0]
        print(f"killing the etcd leader {leader}")
        kill_with_children(self.processes[leader])
        yield
        self.start(leader)
        self.wait_healthy()


class Patroni:
    def __init__(self, directory):
        self.directory, self.processes = directory, {}

    def start(self, name):
        versions = Path("/usr/lib/postgresql").glob("*/bin/initdb")
        account = {"username": "postgres", "password": PASSWORD}
        config = {
            "scope": "test",
            "name": name,
            "restapi": {"listen": REST[name], "connect_address": REST[name]},
            "etcd3": {"hosts": list(CLIENT.values()), "username": "patroni", "password": PASSWORD},
            "bootstrap": {
                "dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 8},
                "initdb": ["no-sync", {"encoding": "UTF8"}],
            },
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": SQL[name],
                "connect_address": SQL[name],
                "data_dir": str(self.directory / f"{name}.postgres"),
                "pgpass": str(self.directory / f"{name}.pgpass"),
                "bin_dir": str(max(versions).parent),
                "authentication": {"superuser": account, "replication": {**account, "username": "replicator"}},
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
                "parameters": {"unix_socket_directories": str(self.directory)},
                "pg_hba": [f"host {database} all 127.0.0.1/32 scram-sha-256" for database in ["all", "replication"]],
            },
        }
        path = self.directory / f"{name}.yml"
        path.write_text(json.dumps(config))
        with open(self.directory / f"{name}.patroni.log", "a") as log:
            self.processes[name] = subprocess.Popen(
                [sys.executable, "-m", "patroni", path],
                stdout=log,
                stderr=log,
                user=USER,
                cwd=self.directory,
                env={"PATH": os.environ["PATH"], "HOME": str(self.directory), "LC_ALL": "C"},
            )

    def kill(self, name):
        """Kills Patroni and PostgreSQL, like the loss of their machine."""
        kill_with_children(self.processes.pop(name))
        # PostgreSQL is not a child of Patroni.
        with contextlib.suppress(FileNotFoundError, psutil.NoSuchProcess):
            data_dir = self.directory / f"{name}.postgres"
            postmaster = psutil.Process(int((data_dir / "postmaster.pid").read_text().split()[0]))
            if str(data_dir) in postmaster.cmdline():
                postmaster.send_signal(signal.SIGQUIT)

    def primary(self):
        """Returns the only primary, if all other running servers replicate from it."""
        states = {name: json.loads(request(f"http://{REST[name]}/patroni")) for name in self.processes}
        primaries = [name for name, state in states.items() if state.get("role") == "primary"]
        replicas = [name for name, state in states.items() if state.get("replication_state") == "streaming"]
        return len(primaries) == 1 and len(replicas) == len(states) - 1 and primaries[0]

    def write(self, primary, row, count):
        """Adds a row, and waits until all running servers have `count` rows."""
        sql(primary, "CREATE TABLE IF NOT EXISTS steps (step text)")
        sql(primary, "INSERT INTO steps VALUES (%s)", [row])
        wait_for(
            f"{primary} is the primary, and all servers have its row",
            lambda: all(sql(name, "SELECT * FROM steps") == count for name in self.processes),
        )


def sql(name, statement, parameters=None):
    """Runs a statement, and returns its number of rows."""
    with psycopg.connect(f"postgresql://postgres:{PASSWORD}@{SQL[name]}/postgres", autocommit=True) as connection:
        return connection.execute(statement, parameters).rowcount


def run(etcd, patroni):
    for name in NAMES:
        etcd.start(name)
    etcd.wait_healthy()
    etcd.enable_auth()
    for name in NAMES:
        patroni.start(name)
    first = wait_for("bootstrap", patroni.primary)
    patroni.write(first, "bootstrap", 1)

    second = next(name for name in NAMES if name != first)
    with etcd.leader_killed():
        # Patroni refuses a switchover while it cannot read the state of its cluster.
        switchover = {"leader": first, "candidate": second}
        wait_for("switchover is accepted", lambda: request(f"http://{REST[first]}/switchover", switchover))
        wait_for("switchover", lambda: patroni.primary() == second)
        patroni.write(second, "switchover", 2)

    print(f"killing the primary {second}")
    patroni.kill(second)
    with etcd.leader_killed():
        patroni.write(wait_for("failover", patroni.primary), "failover", 3)


def main():
    directory = Path(tempfile.mkdtemp(prefix="patroni-"))
    print(f"data and logs are in {directory}, and stay there after a failure")
    if USER:
        shutil.chown(directory, USER)
    etcd, patroni = Etcd(sys.argv[1], directory), Patroni(directory)
    try:
        run(etcd, patroni)
    finally:
        for name in list(patroni.processes):
            patroni.kill(name)
        for process in etcd.processes.values():
            kill_with_children(process)
    shutil.rmtree(directory, ignore_errors=True)
    print("ok")


main()
