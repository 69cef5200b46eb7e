#!/usr/bin/env python3
"""Checks the alert rules and the dashboard against a real Prometheus that scrapes three members.

Needs `prometheus` and `promtool` on PATH.

Usage: check.py ETCD_BINARY ETCDCTL_BINARY
"""

import contextlib
import json
import math
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

DEPLOY = Path(__file__).resolve().parent
RULES = DEPLOY / "prometheus/alerts.yml"
RULE_TESTS = DEPLOY / "prometheus/alerts_test.yml"
DASHBOARD = DEPLOY / "grafana/dashboard.json"

# Only a failing check waits this long.
TIMEOUT_SECONDS = 60
POLL_SECONDS = 0.2
# The values that Grafana would insert into the queries.
VARIABLES = {"$job": "etcd", "$instance": ".*", "$__rate_interval": "1m"}
# The settings and proxies of the caller must not reach the servers.
ENVIRONMENT = {"PATH": os.environ.get("PATH", os.defpath)}
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))

STRING = r'"(?:[^"\\]|\\.)*"'
# Matches the parts of PromQL that contain letters. Only the last alternative can be a selector.
TOKEN = re.compile(
    rf"""{STRING}
    | \[[^\]]*\]                                                          # range
    | \b(?:by|without|on|ignoring|group_left|group_right)\s*\([^)]*\)     # list of labels
    | \b(?:and|or|unless|bool|offset|group_left|group_right)\b            # keyword
    | \w+(?=\s*(?:\(|by\b|without\b))                                     # function or aggregation
    | \d[\w.]*                                                            # number or duration
    | (?P<selector>(?=[a-zA-Z_:{{])[\w:]*(?:\s*\{{(?:{STRING}|[^"}}])*\}})?)""",
    re.VERBOSE,
)


class CheckError(Exception):
    """A failed check, with the text for the user."""


def run(*command: str | Path, stdin: str = "") -> None:
    """Runs a program, and fails with its output unless it succeeds."""
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, env=ENVIRONMENT, check=False)
    if result.returncode != 0:
        raise CheckError(f"{' '.join(map(str, command))} failed:\n{result.stdout}{result.stderr}")


def request(url: str, body: bytes | None = None) -> Any:
    """Returns the JSON response to a GET, or to a POST of `body`."""
    with HTTP.open(url, body, timeout=TIMEOUT_SECONDS) as response:
        return json.load(response)


def unready(urls: list[str]) -> list[str]:
    """Returns a problem for each URL that does not respond with success."""
    problems = []
    for url in urls:
        try:
            HTTP.open(url, timeout=TIMEOUT_SECONDS).close()
        except OSError as error:
            problems.append(f"{url}: {error}")
    return problems


def free_addresses(count: int) -> list[str]:
    """Returns different loopback addresses on which nothing listens."""
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


class Processes:
    """Background processes with their logs in `directory`. Closing `stack` kills them."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.stack = stack
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="balsa-deploy-")))
        self.running: dict[Path, subprocess.Popen[bytes]] = {}

    def start(self, name: str, *command: str) -> None:
        log = self.directory / f"{name}.log"
        with log.open("wb") as output:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=ENVIRONMENT)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        self.running[log] = process

    def wait_until_solved(self, find_problems: Callable[[], list[str]]) -> None:
        """Polls until there are no problems. Fails with the remaining ones at the timeout, or if a process ends."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while problems := find_problems():
            for log, process in self.running.items():
                if process.poll() is not None:
                    raise CheckError(f"{log.stem} ended with status {process.returncode}:\n{log.read_text()[-2000:]}")
            if time.monotonic() > deadline:
                raise CheckError("\n".join(problems))
            time.sleep(POLL_SECONDS)


class Cluster:
    """Three members and a watcher."""

    def __init__(self, processes: Processes, etcd: str, etcdctl: str, addresses: list[str]) -> None:
        self.clients, peers, self.metrics = addresses[0:3], addresses[3:6], addresses[6:9]
        self.etcdctl = [etcdctl, f"--endpoints={self.clients[0]}", f"--command-timeout={TIMEOUT_SECONDS}s"]
        initial_cluster = ",".join(f"m{n}=https://{peer}" for n, peer in enumerate(peers))
        for n in range(3):
            processes.start(
                f"m{n}",
                etcd,
                f"--name=m{n}",
                f"--data-dir={processes.directory}/m{n}",
                f"--listen-client-urls=http://{self.clients[n]}",
                f"--advertise-client-urls=http://{self.clients[n]}",
                f"--listen-peer-urls=https://{peers[n]}",
                f"--initial-advertise-peer-urls=https://{peers[n]}",
                f"--listen-metrics-urls=http://{self.metrics[n]}",
                f"--initial-cluster={initial_cluster}",
                # Only a member with a certificate reports when it expires.
                "--peer-auto-tls",
                "--prefix-quota=key=25%",
            )
        processes.wait_until_solved(lambda: unready([f"http://{address}/readyz" for address in self.metrics]))
        processes.start("watcher", *self.etcdctl, "watch", "key")

    def send_requests(self) -> None:
        """Sends each type of request that the dashboard shows. A failure, as in an election, only delays the check."""
        try:
            run(*self.etcdctl, "put", "key", "value")
            run(*self.etcdctl, "get", "key")
            run(*self.etcdctl, "txn", stdin="\nput key other\n\n\n")
            run(*self.etcdctl, "del", "key")
            run(*self.etcdctl, "lease", "grant", "1")
        except CheckError as error:
            print(error, file=sys.stderr)

    def raise_alarms(self) -> list[str]:
        """Raises both alarms, because their metric has no series otherwise. Returns the problems."""
        try:
            for alarm in ("NOSPACE", "CORRUPT"):
                body = json.dumps({"action": "ACTIVATE", "memberID": 1, "alarm": alarm})
                request(f"http://{self.clients[0]}/v3/maintenance/alarm", body.encode())
        except OSError as error:
            return [f"cannot raise an alarm: {error}"]
        return []


class Prometheus:
    """A Prometheus that scrapes `targets` and evaluates the alert rules."""

    def __init__(self, processes: Processes, address: str, targets: list[str]) -> None:
        self.url = f"http://{address}"
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(RULES)],
            "scrape_configs": [{"job_name": VARIABLES["$job"], "static_configs": [{"targets": targets}]}],
        }
        path = processes.directory / "prometheus.yml"
        path.write_text(json.dumps(config))
        processes.start(
            "prometheus",
            "prometheus",
            f"--config.file={path}",
            f"--storage.tsdb.path={processes.directory}/prometheus",
            f"--web.listen-address={address}",
        )

    def rules(self) -> list[dict[str, Any]]:
        return [rule for group in request(f"{self.url}/api/v1/rules")["data"]["groups"] for rule in group["rules"]]

    def query(self, expression: str) -> list[dict[str, str]]:
        """Returns the labels of the resulting series. Omits NaN, which is the quantile of an unused histogram."""
        for name, value in VARIABLES.items():
            expression = expression.replace(name, value)
        try:
            response = request(f"{self.url}/api/v1/query", urllib.parse.urlencode({"query": expression}).encode())
        except urllib.error.HTTPError as error:
            raise CheckError(f"query failed: {expression}\n{error.read().decode()}") from error
        return [series["metric"] for series in response["data"]["result"] if math.isfinite(float(series["value"][1]))]


def selectors(expression: str) -> list[str]:
    """Returns the series selectors in a PromQL expression."""
    found = [match["selector"] for match in TOKEN.finditer(expression) if match["selector"]]
    if not found:
        raise CheckError(f"no selector in: {expression}")
    return found


def dashboard_queries(panels: list[dict[str, Any]]) -> Iterator[tuple[str, str, list[str]]]:
    """Yields the place of each query, its expression, and the labels in its legend."""
    for panel in panels:
        for target in panel.get("targets", []):
            legend = re.findall(r"{{\s*(\w+)\s*}}", target.get("legendFormat", ""))
            yield f'panel "{panel["title"]}"', target["expr"], legend
        yield from dashboard_queries(panel.get("panels", []))


def variable_queries(variables: list[dict[str, Any]]) -> Iterator[tuple[str, str, list[str]]]:
    """Yields the place of each query, its selector, and the label whose values it lists."""
    for variable in variables:
        if variable["type"] == "query":
            match = re.fullmatch(r"label_values\((.+),\s*(\w+)\)", variable["query"])
            if not match:
                raise CheckError(f"variable {variable['name']} does not use label_values(SELECTOR, LABEL)")
            yield f"variable {variable['name']}", match[1], [match[2]]


def without_data(prometheus: Prometheus, queries: list[tuple[str, str, list[str]]]) -> list[str]:
    """Returns a problem for each query that returns no series with the required labels."""
    return [
        f"{place}: no data{' with the labels ' + ', '.join(labels) if labels else ''}: {expression}"
        for place, expression, labels in queries
        if not any(series.keys() >= set(labels) for series in prometheus.query(expression))
    ]


def check_coverage(rules: list[dict[str, Any]]) -> None:
    """Checks that each alert has a severity, its annotations, and both kinds of unit test."""
    tests = RULE_TESTS.read_text()
    problems = []
    for rule in rules:
        name = rule["name"]
        test = rf"alertname: {name},?\s+eval_time: \w+,?\s+exp_alerts:\s+"
        requirements = {
            "summary and description": rule["annotations"].keys() >= {"summary", "description"},
            "test in which it fires": re.search(test + "- ", tests),
            "test in which it is quiet": re.search(test + r"\[\]", tests),
            "severity": rule["labels"].get("severity") in ("warning", "critical"),
        }
        problems += [f"alert {name}: no {what}" for what, is_met in requirements.items() if not is_met]
    if problems:
        raise CheckError("\n".join(problems))


def check(processes: Processes, etcd: str, etcdctl: str) -> str:
    """Runs all checks, and returns a summary."""
    dashboard = json.loads(DASHBOARD.read_text())
    queries = [*dashboard_queries(dashboard["panels"]), *variable_queries(dashboard["templating"]["list"])]
    run("promtool", "check", "config", DEPLOY / "prometheus/prometheus.yml")
    run("promtool", "check", "rules", "--lint-fatal", RULES)

    *addresses, prometheus_address = free_addresses(10)
    cluster = Cluster(processes, etcd, etcdctl, addresses)
    prometheus = Prometheus(processes, prometheus_address, cluster.metrics)
    # The unit tests use the seconds that pass until Prometheus begins to scrape.
    run("promtool", "test", "rules", RULE_TESTS)
    processes.wait_until_solved(lambda: unready([f"{prometheus.url}/-/ready"]))
    rules = prometheus.rules()
    check_coverage(rules)

    def dashboard_problems() -> list[str]:
        cluster.send_requests()
        return without_data(prometheus, queries)

    processes.wait_until_solved(dashboard_problems)

    # The selectors of the dashboard are checked too, because `or vector(0)` hides a misspelt one.
    expressions = [query[:2] for query in queries] + [(f"alert {rule['name']}", rule["query"]) for rule in rules]
    selections = [(place, selector, []) for place, expression in expressions for selector in selectors(expression)]
    processes.wait_until_solved(cluster.raise_alarms)
    processes.wait_until_solved(lambda: without_data(prometheus, selections))
    # An expression can be valid and still fail on real series, for example if they match ambiguously.
    for rule in rules:
        prometheus.query(rule["query"])
    return f"{len(rules)} alerts, {len(queries)} dashboard queries and {len(selections)} selectors are in order"


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    etcd, etcdctl = sys.argv[1:]
    if missing := [program for program in (etcd, etcdctl, "prometheus", "promtool") if not shutil.which(program)]:
        sys.exit(f"missing programs: {', '.join(missing)}")
    # An exit by exception stops the processes, which the default action of these signals would not.
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        signal.signal(number, lambda received, _frame: sys.exit(128 + received))
    try:
        with contextlib.ExitStack() as stack:
            print(check(Processes(stack), etcd, etcdctl))
    except (CheckError, OSError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
