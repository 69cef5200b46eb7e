"""Runs an active Vault server and a standby. A success is a secret that either of them writes."""

import json
import subprocess
import sys
from functools import partial
from pathlib import Path

from workload import ENDPOINTS, RequestError, Server, post, retry, work

# Each server also uses the following port.
ADDRESSES = ["127.0.0.1:8200", "127.0.0.1:8202"]


def start(address: str) -> Server:
    urls = ",".join(f"http://{endpoint}" for endpoint in ENDPOINTS)
    config = {
        "storage": {"etcd": {"address": urls, "etcd_api": "v3", "ha_enabled": "true"}},
        "listener": {"tcp": {"address": address, "tls_disable": True}},
        "api_addr": f"http://{address}",
        "disable_mlock": True,
    }
    Path(f"{address}.json").write_text(json.dumps(config))
    return subprocess.Popen([f"{sys.prefix}/bin/vault", "server", f"-config={address}.json"], stdout=sys.stderr)


def call(path: str, body: object) -> None:
    try:
        post(ADDRESSES[0], path, body, keys["root_token"])
    except RequestError:
        # The retry goes to the other server, as behind a load balancer.
        ADDRESSES.reverse()
        raise


servers = [start(address) for address in ADDRESSES]
keys = retry(servers, lambda: post(ADDRESSES[0], "/v1/sys/init", {"secret_shares": 1, "secret_threshold": 1}))
for address in ADDRESSES:
    retry(servers, partial(post, address, "/v1/sys/unseal", {"key": keys["keys"][0]}))
retry(servers, lambda: call("/v1/sys/mounts/secret", {"type": "kv"}))
work(servers, lambda number: call(f"/v1/secret/{number}", {"value": number}))
