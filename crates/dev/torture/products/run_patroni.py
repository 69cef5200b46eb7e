"""Runs Patroni with its default timers. A success is a new row in PostgreSQL, so a demotion shows as a gap."""

import base64
import ctypes
import json
import shutil
import signal
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Any

import psycopg  # type: ignore[import-not-found]
from workload import ENDPOINTS, TIMEOUT_SECONDS, RequestError, Server, post, retry, work

DIR = Path.cwd()
# Two versions run side by side, so each gets its own address on loopback.
HOST = "127.0.0.2" if DIR.name == "patroni" else "127.0.0.3"
# PostgreSQL refuses to run as root.
USER = "nobody"
PR_SET_CHILD_SUBREAPER = 36


def start() -> Server:
    config = {
        "scope": DIR.name,
        "name": "primary",
        "restapi": {"listen": f"{HOST}:8008", "connect_address": f"{HOST}:8008"},
        # Patroni begins with the member that the events hit, and discovers the others. From a list, it would draw one.
        "etcd3": {"host": ENDPOINTS[0]},
        "bootstrap": {"dcs": {}, "initdb": ["no-sync", {"encoding": "UTF8"}]},
        "watchdog": {"mode": "off"},
        "postgresql": {
            "listen": f"{HOST}:5432",
            "connect_address": f"{HOST}:5432",
            "data_dir": str(DIR / "data"),
            "bin_dir": str(max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent),
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            "parameters": {"unix_socket_directories": str(DIR), "dynamic_shared_memory_type": "mmap"},
            "pg_hba": [f"host {database} all 127.0.0.0/8 trust" for database in ["all", "replication"]],
        },
    }
    Path("patroni.yml").write_text(json.dumps(config))
    shutil.chown(DIR, USER)
    return subprocess.Popen([sys.executable, "-m", "patroni", "patroni.yml"], user=USER, stdout=sys.stderr)


@cache
def connection() -> Any:
    return psycopg.connect(host=HOST, user="postgres", autocommit=True, connect_timeout=TIMEOUT_SECONDS)


def execute(statement: str) -> None:
    try:
        connection().execute(statement)
    except psycopg.Error as error:
        connection.cache_clear()
        raise RequestError(error) from error


def check_leader_key() -> None:
    """Fails until Patroni has the leader key. PostgreSQL accepts writes earlier, during the bootstrap."""
    key = base64.b64encode(f"/service/{DIR.name}/leader".encode()).decode()
    if "kvs" not in post(ENDPOINTS[0], "/v3/kv/range", {"key": key}):
        raise RequestError("no leader key")


# Patroni detaches PostgreSQL, and waits for ever if it stays a zombie. The sandbox has no init that would reap it.
ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
servers = [start()]
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
retry(servers, check_leader_key)
retry(servers, lambda: execute("CREATE TABLE IF NOT EXISTS items (number int)"))
work(servers, lambda number: execute(f"INSERT INTO items VALUES ({number})"))
