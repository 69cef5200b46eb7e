"""Commands, HTTP requests and polling."""

import http.client
import json
import re
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]

REPOSITORY = Path(__file__).resolve().parents[3]
WAIT_SECONDS_MAX = 300


class Failure(Exception):
    """A command, a request or a check has failed."""


class Refusal(Failure):
    """A server has responded with an error."""

    def __init__(self, target: str, status: int, body: str) -> None:
        super().__init__(f"{target} responded with {status}: {body.strip()}")
        self.status = status


def require(condition: bool, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def run(*command: str | Path, cwd: Path | None = None) -> str:
    """Runs a command, and returns its output."""
    result = subprocess.run(command, cwd=cwd, input="", capture_output=True, text=True, check=False)
    require(result.returncode == 0, f"{command[0]} failed: {result.stderr.strip()}")
    return result.stdout


def shell_function(page: str, name: str) -> str:
    """Returns the definition of a shell function on a page of the manual. It takes the chart from $CHART."""
    function = re.search(rf"(?ms)^{name}\(\) [{{(].*?^[}})]$", (REPOSITORY / page).read_text())
    if not function:
        raise Failure(f"{page} does not define {name}(); adapt this event to its commands")
    return function[0].replace("./balsa-*.tgz", '"$CHART"')


def eventually[T](check: Callable[[], T]) -> T:
    """Repeats a check until it passes, and returns its result."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while True:
        try:
            return check()
        except Failure as failure:
            if time.monotonic() > deadline:
                raise Failure(f"after {WAIT_SECONDS_MAX} s, {failure}") from failure
        time.sleep(1)


@dataclass(frozen=True)
class Server:
    """An HTTP server. Each request has its own connection, so a Service chooses a pod each time."""

    address: str
    port: int
    tls: ssl.SSLContext | None = None
    tls_name: str | None = None
    timeout_seconds: float = 10

    def request(self, method: str, path: str, body: Json | None = None, token: str = "") -> str:
        target = f"{self.address}:{self.port}{path}"
        headers = {"Content-Type": "application/json"}
        if token:
            headers["Authorization"] = token

        connection = http.client.HTTPConnection(self.address, self.port, self.timeout_seconds)
        try:
            with closing(connection):
                connection.connect()
                if self.tls:
                    name = self.tls_name or self.address
                    connection.sock = self.tls.wrap_socket(connection.sock, server_hostname=name)
                connection.request(method, path, None if body is None else json.dumps(body), headers)
                response = connection.getresponse()
                text = response.read().decode(errors="replace")
        except (OSError, http.client.HTTPException) as error:
            raise Failure(f"{target} does not respond: {error}") from error

        if response.status >= 300:
            raise Refusal(target, response.status, text)
        return text
