"""Runs a standalone Milvus. A success is a new row and a new alias, which Milvus stores in etcd."""

import os
import subprocess
import sys
from pathlib import Path

from milvus import MilvusServerConfig  # type: ignore[import-not-found]
from workload import ENDPOINTS, RequestError, Server, post, retry, work

API = "127.0.0.1:19530"
MANAGEMENT_API = "127.0.0.1:9091"


def start() -> Server:
    # The default of the root coordinator is in the range of ephemeral ports.
    config = MilvusServerConfig(data_dir=".", root_coord_port=19532)
    config.set("etcd.endpoints", ",".join(ENDPOINTS))
    config.set("etcd.use.embed", "false")
    config.set("log.file.rootPath", '""')
    config.resolve()

    binaries = f"{sys.prefix}/unpacked/bin"
    variables = {"DEPLOY_MODE": "STANDALONE", "LD_LIBRARY_PATH": binaries, "MILVUS_RUN_DIR": str(Path.cwd())}
    return subprocess.Popen([f"{binaries}/milvus", "run", "standalone"], env=os.environ | variables, stdout=sys.stderr)


def call(action: str, **fields: object) -> None:
    response = post(API, f"/v1/vector/{action}", {"collectionName": "items", **fields})
    if response["code"] != 200:
        raise RequestError(response)


def write(number: int) -> None:
    call("insert", data=[{"vector": [number, 1]}])
    status = post(MANAGEMENT_API, "/api/v1/alias", {"collection_name": "items", "alias": f"items{number}"})
    if status.get("error_code"):
        raise RequestError(status)


servers = [start()]
retry(servers, lambda: call("collections/create", dimension=2))
work(servers, write)
