"""A Helm release of the chart, in a namespace with the restricted policy."""

import base64
import json
import re
import secrets
import ssl
import sys
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from .certificates import Authority
from .client import WRITE_TIMEOUT_SECONDS, Client, Writer
from .node import IMAGE, Node
from .support import (
    WAIT_SECONDS_MAX,
    Failure,
    Json,
    eventually,
    require,
    run,
    shell_function,
)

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
    def __init__(self, node: Node, namespace: str, name: str = "balsa") -> None:
        """`name` is that of both the release and its StatefulSet."""
        self.node = node
        self.namespace = namespace
        self.name = name
        self.chart = CHART
        self.values_files: list[Path] = []
        self.api_path = f"/api/v1/namespaces/{namespace}"
        self.directory = node.directory / "releases" / namespace / name
        self.directory.mkdir(parents=True)
        node.write_kubeconfig(self.directory / "kubeconfig", namespace)

        self.values: Json = {
            "replicaCount": 3,
            "image": IMAGE,
            "extraArgs": EXTRA_ARGS,
            # Thirty pods must fit on a small machine.
            "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}},
        }
        self.history: list[Json] = []
        self.client = Client()
        self.writer = Writer(self.client)

    def report(self, text: str) -> None:
        sys.stdout.write(f"{self.namespace:14} {text}\n")

    def shell(self, script: str) -> str:
        """Runs commands as the manual prints them, in the namespace and the directory of the release."""
        variables = [f"KUBECONFIG={self.directory}/kubeconfig", f"CHART={CHART}"]
        limit = ["timeout", "--verbose", str(WAIT_SECONDS_MAX)]
        try:
            return run("env", *variables, *limit, "sh", "-ec", script, cwd=self.directory)
        except Failure as failure:
            raise Failure(f"{script.strip()}\n{failure}") from failure

    def start_writer(self) -> None:
        """Starts the writer, or gives it the present settings of the client and the present Service."""
        self.writer.client = replace(self.client, timeout_seconds=WRITE_TIMEOUT_SECONDS)
        self.writer.start(self.get(f"services/{self.name}")["spec"]["clusterIP"])

    def get(self, path: str) -> Json:
        return self.node.get(f"{self.api_path}/{path}")

    def create(self, resource: str, name: str, fields: Json) -> None:
        self.node.request("POST", f"{self.api_path}/{resource}", {"metadata": {"name": name}, **fields})

    def prepare_backup(self, key: str = "") -> None:
        """Creates a Secret and a claim, and names them in the values. The default is a new key."""
        file = self.directory / "backup.key"
        if key:
            file.write_text(key)
        else:
            run(self.node.bin_dir / "etcdutl", "backup", "keygen", file)
        claim = f"{self.name}-backup"
        self.create("secrets", f"{claim}-key", {"stringData": {"key": file.read_text()}})
        self.create_shared_claim(claim)
        self.values["backup"] = {"url": "file:///backup", "keySecret": f"{claim}-key", "existingClaim": claim}

    def create_shared_claim(self, name: str) -> None:
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.create("persistentvolumeclaims", name, {"spec": spec})

    def prepare_password(self, password: str = "") -> None:
        """Creates a Secret for root, and names it in the values. The default is a new password."""
        self.client.password = password or secrets.token_hex(16)
        self.create("secrets", f"{self.name}-root", {"stringData": {"password": self.client.password}})
        self.values["auth"] = {"rootPasswordSecret": f"{self.name}-root"}

    def prepare_tls(self) -> None:
        domain = f"{self.namespace}.svc.cluster.local"
        service = f"{self.name}.{domain}"
        hosts = [f"{self.name}-{ordinal}.{self.name}-headless.{domain}" for ordinal in range(7)]
        peers = Authority(self.directory / "peers")
        clients = Authority(self.directory / "clients")
        peer = f"{self.name}-peer-tls"
        server = f"{self.name}-server-tls"

        self.create("secrets", peer, {"stringData": peers.issue("peer", "/CN=etcd-peer", hosts)})
        self.create("secrets", server, {"stringData": clients.issue("server", "/O=server", [service, *hosts])})
        self.values["tls"] = {"enabled": True, "peerSecret": peer, "serverSecret": server, "clientCertAuth": True}
        self.client = replace(self.client, tls=clients.client_context(), tls_name=service)

    def generate_secrets(self) -> None:
        """Creates the missing Secrets with the function in the chart's README."""
        self.shell(f"{shell_function('deploy/helm/balsa/README.md', 'secrets')}\nsecrets {self.name}")

    def read_secret(self, suffix: str, key: str) -> str:
        return base64.b64decode(self.get(f"secrets/{self.name}-{suffix}")["data"][key]).decode()

    def use_generated_password(self) -> None:
        self.client.password = self.read_secret("root", "password")

    def trust_generated_ca(self) -> None:
        self.client.tls = ssl.create_default_context(cadata=self.read_secret("server-tls", "ca.crt"))
        self.client.tls_name = f"{self.name}.{self.namespace}.svc"

    @property
    def revision(self) -> int:
        return len(self.history)

    def apply(self, **changes: object) -> None:
        """Installs or upgrades the release. All other values stay as they are."""
        values = self.values | changes
        file = self.directory / "values.json"
        file.write_text(json.dumps(values))
        files = [f"--values={path}" for path in (*self.values_files, file)]
        run("helm", "upgrade", "--install", self.name, self.chart, "--namespace", self.namespace, *files)
        self.values = values
        self.history.append(values)

    def roll_back(self, revision: int) -> None:
        run("helm", "rollback", self.name, str(revision), "--namespace", self.namespace)
        self.values = self.history[revision - 1]
        self.history.append(self.values)

    def pod_resources(self) -> list[Json]:
        return [pod for pod in self.get("pods")["items"] if re.fullmatch(rf"{self.name}-\d", pod["metadata"]["name"])]

    def pods(self) -> list[Pod]:
        """Returns the pods by ordinal. Fails unless exactly those of `replicaCount` run."""
        pods = [Pod.running(resource) for resource in self.pod_resources()]
        names = [pod.name for pod in pods]
        expected = [f"{self.name}-{ordinal}" for ordinal in range(self.values["replicaCount"])]
        require(names == expected, f"the pods are {names} instead of {expected}")
        return pods

    def pause(self) -> None:
        self.apply(replicaCount=0)
        eventually(self.pods)

    def delete_pods(self) -> None:
        self.shell(f"kubectl delete pod -l app.kubernetes.io/name=balsa,app.kubernetes.io/instance={self.name}")

    def volume(self, claim: str) -> Path:
        """Returns the directory on the node that holds the files of a bound claim."""
        name = self.get(f"persistentvolumeclaims/{claim}")["spec"]["volumeName"]
        return Path(self.node.get(f"/api/v1/persistentvolumes/{name}")["spec"]["local"]["path"])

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
        parts = [f"== release {self.namespace}/{self.name}, last error of the writer: {self.writer.last_error}"]
        with suppress(Failure):
            warnings = self.get("events?fieldSelector=type=Warning")["items"]
            warnings.sort(key=lambda warning: int(warning["metadata"]["resourceVersion"]))
            parts += [f"{warning['involvedObject']['name']}: {warning['message']}" for warning in warnings[-15:]]
            for pod in self.pod_resources():
                name = pod["metadata"]["name"]
                with suppress(Failure):
                    parts.append(f"== {name}, previous container\n{self.log(name, previous=True)}")
                with suppress(Failure):
                    parts.append(f"== {name}\n{self.log(name)}")
        return "\n".join(parts)
