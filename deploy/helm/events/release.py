"""A Helm release of the chart, in a namespace with the restricted policy."""

import json
import secrets
import sys
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from .certificates import Authority
from .client import WRITE_TIMEOUT_SECONDS, Client, Writer
from .node import IMAGE, Node
from .support import Failure, Json, eventually, require, run

CHART = Path(__file__).resolve().parent.parent / "balsa"
# Frequent uploads shorten the writer's pauses, and cheap logins save CPU time.
EXTRA_ARGS = ["--backup-interval=2s", "--bcrypt-cost=4"]


@dataclass(frozen=True)
class Pod:
    name: str
    address: str
    container_id: str
    is_ready: bool

    @staticmethod
    def running(resource: Json) -> "Pod":
        """Fails unless the container runs."""
        metadata = resource["metadata"]
        status = resource["status"]
        name = metadata["name"]
        require("deletionTimestamp" not in metadata, f"{name} is terminating")
        require("podIP" in status and "containerStatuses" in status, f"{name} is pending")

        container = status["containerStatuses"][0]
        require("running" in container["state"], f"{name} does not run: {container['state']}")
        container_id = container["containerID"].removeprefix("containerd://")
        return Pod(name, status["podIP"], container_id, container["ready"])


class Release:
    def __init__(self, node: Node, namespace: str, *, is_secure: bool) -> None:
        """Creates the namespace, and the Secrets and the claim that the values name."""
        self.node = node
        self.namespace = namespace
        self.api_path = f"/api/v1/namespaces/{namespace}"
        self.directory = node.directory / namespace
        self.directory.mkdir()
        self.values: Json = {
            "image": IMAGE,
            "extraArgs": EXTRA_ARGS,
            # Ten pods must fit on a small machine.
            "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}},
        }
        self.history: list[Json] = []

        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        node.request("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})
        self.prepare_backup()
        self.client = self.prepare_security() if is_secure else Client()
        self.writer = Writer(replace(self.client, timeout_seconds=WRITE_TIMEOUT_SECONDS))

    def report(self, text: str) -> None:
        sys.stdout.write(f"{self.namespace:6} {text}\n")

    def get(self, path: str) -> Json:
        return self.node.get(f"{self.api_path}/{path}")

    def create(self, resource: str, name: str, fields: Json) -> None:
        self.node.request("POST", f"{self.api_path}/{resource}", {"metadata": {"name": name}, **fields})

    def prepare_backup(self) -> None:
        key = self.directory / "backup.key"
        run(self.node.bin_dir / "etcdutl", "backup", "keygen", key)
        self.create("secrets", "backup", {"stringData": {"key": key.read_text()}})
        claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.create("persistentvolumeclaims", "backup", {"spec": claim})
        self.values["backup"] = {"url": "file:///backup", "keySecret": "backup", "existingClaim": "backup"}

    def prepare_security(self) -> Client:
        domain = f"{self.namespace}.svc.cluster.local"
        service = f"balsa.{domain}"
        hosts = [f"balsa-{ordinal}.balsa-headless.{domain}" for ordinal in range(7)]
        peers = Authority(self.directory / "peers")
        clients = Authority(self.directory / "clients")
        password = secrets.token_hex(16)

        self.create("secrets", "peer", {"stringData": peers.issue("peer", "/CN=etcd-peer", hosts)})
        self.create("secrets", "server", {"stringData": clients.issue("server", "/O=server", [service, *hosts])})
        self.create("secrets", "root", {"stringData": {"password": password}})
        self.values["tls"] = {"enabled": True, "peerSecret": "peer", "serverSecret": "server", "clientCertAuth": True}
        self.values["auth"] = {"rootPasswordSecret": "root"}
        return Client(clients.client_context(), service, password)

    @property
    def revision(self) -> int:
        return len(self.history)

    def apply(self, **changes: object) -> None:
        """Installs or upgrades the release. All other values stay as they are."""
        values = self.values | changes
        file = self.directory / "values.json"
        file.write_text(json.dumps(values))
        run("helm", "upgrade", "--install", "balsa", CHART, "--namespace", self.namespace, "--values", file)
        self.values = values
        self.history.append(values)

    def roll_back(self, revision: int) -> None:
        run("helm", "rollback", "balsa", str(revision), "--namespace", self.namespace)
        self.values = self.history[revision - 1]
        self.history.append(self.values)

    def pods(self) -> list[Pod]:
        """Returns the pods by ordinal. Fails unless exactly those of `replicaCount` run."""
        pods = [Pod.running(resource) for resource in self.get("pods")["items"]]
        names = [pod.name for pod in pods]
        expected = [f"balsa-{ordinal}" for ordinal in range(self.values["replicaCount"])]
        require(names == expected, f"the pods are {names} instead of {expected}")
        return pods

    def claim_uid(self, pod_name: str) -> str:
        return str(self.get(f"persistentvolumeclaims/data-{pod_name}")["metadata"]["uid"])

    def lose_volumes(self, pods: list[Pod]) -> None:
        """Deletes the pods with their claims, and waits until they run on new ones."""
        old_claims = {self.claim_uid(pod.name) for pod in pods}
        for pod in pods:
            self.node.request("DELETE", f"{self.api_path}/persistentvolumeclaims/data-{pod.name}")
        for pod in pods:
            self.node.request("DELETE", f"{self.api_path}/pods/{pod.name}")

        new_claims = {self.claim_uid(pod.name) for pod in eventually(self.pods)}
        require(old_claims.isdisjoint(new_claims), "a pod still runs on a deleted claim")

    def log(self, pod_name: str, *, previous: bool = False, lines: int = 60) -> str:
        return self.node.request("GET", f"{self.api_path}/pods/{pod_name}/log?tailLines={lines}&previous={previous}")

    def describe(self) -> str:
        """Returns the warnings of Kubernetes and the logs of the pods, as far as they are available."""
        parts = [f"last error of the writer: {self.writer.last_error}"]
        with suppress(Failure):
            warnings = self.get("events?fieldSelector=type=Warning")["items"]
            warnings.sort(key=lambda warning: int(warning["metadata"]["resourceVersion"]))
            parts += [f"{warning['involvedObject']['name']}: {warning['message']}" for warning in warnings[-15:]]
            for pod in self.get("pods")["items"]:
                name = pod["metadata"]["name"]
                with suppress(Failure):
                    parts.append(f"== {name}, previous container\n{self.log(name, previous=True)}")
                with suppress(Failure):
                    parts.append(f"== {name}\n{self.log(name)}")
        return "\n".join(parts)
