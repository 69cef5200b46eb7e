"""A client of the JSON gateway, and the writer that runs during all events."""

import base64
import itertools
import json
import secrets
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
    """Logs in if it has a password. Each thread needs its own."""

    tls: ssl.SSLContext | None = None
    tls_name: str | None = None
    password: str = ""
    timeout_seconds: float = 10
    token: str = ""
    user: str = "root"

    def call(self, address: str, method: str, request: Json) -> Json:
        if self.token:
            try:
                return self.post(address, method, request)
            except Refusal as refusal:
                # A member forgets its tokens when it restarts, and a change of the users outdates a JWT.
                if refusal.status != HTTPStatus.UNAUTHORIZED and "revision of auth store is old" not in str(refusal):
                    raise
                self.token = ""
        if self.password:
            login = {"name": self.user, "password": self.password}
            self.token = self.post(address, "auth/authenticate", login)["token"]
        return self.post(address, method, request)

    def post(self, address: str, method: str, request: Json) -> Json:
        server = Server(address, 2379, self.tls, self.tls_name, self.timeout_seconds)
        response: Json = json.loads(server.request("POST", f"/v3/{method}", request, self.token))
        return response

    def put(self, address: str, key: str, lease: int = 0) -> int:
        """Writes the key as its own value, and returns the revision."""
        response = self.call(address, "kv/put", {"key": encode(key), "value": encode(key), "lease": lease})
        return int(response["header"]["revision"])

    def has_key(self, address: str, key: str) -> bool:
        return "kvs" in self.call(address, "kv/range", {"key": encode(key)})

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
        self.revisions: list[int] = []
        self.address = ""
        self.failed_count = 0
        self.last_error = ""
        self.writing = threading.Lock()
        self.stopped = threading.Event()

    def start(self, address: str) -> None:
        """Starts to write, or continues at another address."""
        is_started = bool(self.address)
        self.address = address
        if not is_started:
            threading.Thread(target=self.write_until_stopped, daemon=True).start()

    @contextmanager
    def paused(self) -> Iterator[None]:
        with self.writing:
            yield

    def write_until_stopped(self) -> None:
        # A cluster can have the keys of an earlier writer.
        prefix = f"events/{secrets.token_hex(4)}"
        numbers = itertools.count()
        while not self.stopped.is_set():
            with self.writing:
                self.write(f"{prefix}/{next(numbers):06}")
            time.sleep(WRITE_INTERVAL_SECONDS)

    def write(self, key: str) -> None:
        try:
            revision = self.client.put(self.address, key)
        except Failure as failure:
            self.failed_count += 1
            self.last_error = str(failure)
        else:
            self.revisions.append(revision)
            self.acknowledged.append(key)
