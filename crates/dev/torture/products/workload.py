"""What the scripts of all products share.

`torture products` starts each script with its product's Python, in an empty directory and a private network. The
arguments are the endpoints of etcd. The script prints `ok` after each success, and `exited` if a server of the product
exits. Everything else goes to standard error. The servers end with the namespaces.
"""

import http.client
import itertools
import json
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any, TypeVar

T = TypeVar("T")
Server = subprocess.Popen[bytes]

ENDPOINTS = sys.argv[1:]
PAUSE_SECONDS = 0.5
TIMEOUT_SECONDS = 20


class RequestError(Exception):
    """The product has not served a request. Any other exception is a bug of the script, and fails the run."""


def post(address: str, path: str, body: object, token: str = "") -> Any:
    """Sends JSON to `host:port`, and returns the JSON of the response."""
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    try:
        with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("POST", path, json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        raise RequestError(f"{path}: {error!r}") from error
    if response.status >= 300:
        raise RequestError(f"{path}: {response.status} {text.strip()}")
    return json.loads(text or "null")


def retry(servers: list[Server], request: Callable[[], T]) -> T:
    """Retries `request` until it succeeds. Ends the script if a server exits."""
    while all(server.poll() is None for server in servers):
        try:
            return request()
        except RequestError as error:
            print(time.strftime("%T"), "request failed:", error, file=sys.stderr)
            time.sleep(PAUSE_SECONDS)
    print("exited", flush=True)
    sys.exit()


def work(servers: list[Server], write: Callable[[int], object]) -> None:
    """Keeps calling `write` with a new number, and reports each success."""
    numbers = itertools.count()
    while True:
        retry(servers, lambda: write(next(numbers)))
        print("ok", flush=True)
        time.sleep(PAUSE_SECONDS)
