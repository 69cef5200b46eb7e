"""A client of the JSON gateway, and the writer that runs during all events."""

import base64
import itertools
import json
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus

from .support import Failure, Json, Refusal, Server

WRITE_INTERVAL_SECONDS = 0.3
WRITE_TIMEOUT_SECONDS = 3


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@dataclass
class Client:
    """Logs in as root if it has a password. Each thread needs its own."""

    tls: ssl.SSLContext | None = None
    tls_name: str | None = None
    password: str = ""
    timeout_seconds: float = 10
    token: str = ""

    def call(self, address: str, method: str, request: Json) -> Json:
        if self.token:
            try:
                return self.post(address, method, request)
            except Refusal as refusal:
                # A member forgets its tokens when it restarts.
                if refusal.status != HTTPStatus.UNAUTHORIZED:
                    raise
                self.token = ""
        if self.password:
            self.token = self.post(address, "auth/authenticate", {"name": "root", "password": self.password})["token"]
        return self.post(address, method, request)

    def post(self, address: str, method: str, request: Json) -> Json:
        server = Server(address, 2379, self.tls, self.tls_name, self.timeout_seconds)
        response: Json = json.loads(server.request("POST", f"/v3/{method}", request, self.token))
        return response

    def read_writes(self, address: str, *, serializable: bool = False) -> set[str]:
        """Returns the writer's keys that have the right value, which is the key itself."""
        request = {"key": encode("events/"), "range_end": encode("events0"), "serializable": serializable}
        pairs = self.call(address, "kv/range", request).get("kvs", [])
        return {base64.b64decode(pair["key"]).decode() for pair in pairs if pair.get("value") == pair["key"]}


class Writer:
    """Puts one new key after the other, and does not retry a failed write."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.acknowledged: list[str] = []
        self.failed_count = 0
        self.last_error = ""
        self.writing = threading.Lock()
        self.stopped = threading.Event()

    def start(self, address: str) -> None:
        threading.Thread(target=self.write_until_stopped, args=[address], daemon=True).start()

    @contextmanager
    def paused(self) -> Iterator[None]:
        with self.writing:
            yield

    def write_until_stopped(self, address: str) -> None:
        numbers = itertools.count()
        while not self.stopped.is_set():
            with self.writing:
                self.write(address, f"events/{next(numbers):06}")
            time.sleep(WRITE_INTERVAL_SECONDS)

    def write(self, address: str, key: str) -> None:
        try:
            self.client.call(address, "kv/put", {"key": encode(key), "value": encode(key)})
        except Failure as failure:
            self.failed_count += 1
            self.last_error = str(failure)
        else:
            self.acknowledged.append(key)
