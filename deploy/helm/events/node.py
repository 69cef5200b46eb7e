"""A Kubernetes cluster of one node, with DNS, Services and local volumes."""

import json
import os
import secrets
import shutil
import ssl
import subprocess
from functools import cached_property
from pathlib import Path

from . import containers
from .isolation import NODE_ADDRESS, SERVICE_NETWORK
from .support import Failure, Json, Server, eventually, require, run

BINARIES = ("etcd", "etcdctl", "etcdutl")
IMAGE = {"repository": "balsa", "tag": "events"}
# No volume is bound twice, so each new claim is empty.
VOLUME_COUNT = 100
PACKAGES = {
    "Debian's busybox-static": ["busybox"],
    "Debian's containerd": ["containerd", "ctr"],
    "Debian's containernetworking-plugins, or set CNI_PATH": [f"{containers.CNI_DIRECTORY}/bridge"],
    "Debian's crun": ["crun"],
    "Debian's git": ["git"],
    "Debian's iproute2": ["ip"],
    "Debian's nftables": ["nft"],
    "Debian's openssl": ["openssl"],
    "Debian's util-linux": ["findmnt", "unshare"],
    "conda-forge's coredns": ["coredns"],
    "conda-forge's kubernetes-client": ["kubectl"],
    "conda-forge's kubernetes-helm": ["helm"],
    "conda-forge's kubernetes-node": ["kubelet", "kube-proxy"],
    "conda-forge's kubernetes-server": ["kube-apiserver", "kube-controller-manager", "kube-scheduler"],
}


def check_programs(bin_dir: Path) -> None:
    problems = [f"{bin_dir / name} is missing; build it" for name in BINARIES if not (bin_dir / name).is_file()]
    for package, programs in PACKAGES.items():
        problems += [f"{name} is missing; install {package}" for name in programs if not shutil.which(name)]
    require(not problems, "\n".join(problems))


def import_binaries(tag: str, binaries: list[Path]) -> Json:
    """Creates an image, and returns it as the chart's value `image`."""
    containers.import_image(f"{IMAGE['repository']}:{tag}", binaries, ["/usr/local/bin/etcd"])
    return IMAGE | {"tag": tag}


class Node:
    """Its processes end with the namespaces of `isolation`."""

    def __init__(self, directory: Path, bin_dir: Path) -> None:
        self.directory = directory
        self.bin_dir = bin_dir
        self.token = secrets.token_hex()

    @cached_property
    def api_server(self) -> Server:
        try:
            tls = ssl.create_default_context(cafile=self.directory / "apiserver.crt")
        except OSError as error:
            raise Failure(f"the API server has no certificate: {error}") from error
        return Server(NODE_ADDRESS, 6443, tls, timeout_seconds=60)

    def request(self, method: str, path: str, body: Json | None = None) -> str:
        return self.api_server.request(method, path, body, f"Bearer {self.token}")

    def get(self, path: str) -> Json:
        resource: Json = json.loads(self.request("GET", path))
        return resource

    def start(self, store: Path) -> None:
        """Starts all components. `store` is the etcd binary for the control plane."""
        self.configure_clients()
        containers.configure(self.directory)
        self.spawn("containerd", "--config=containerd.toml")
        self.spawn(str(store), "--unsafe-no-fsync")
        self.start_api_server()
        self.import_images()
        eventually(lambda: self.request("GET", "/readyz"))

        self.start_controllers()
        self.start_kubelet()
        self.start_networking()
        self.create_volumes()
        eventually(self.check_ready)

    def spawn(self, program: str, *arguments: str) -> None:
        with (self.directory / f"{Path(program).name}.log").open("w") as log:
            subprocess.Popen([program, *arguments], cwd=self.directory, stdout=log, stderr=log)

    def logs(self) -> str:
        return run("tail", "-n", "10", *sorted(self.directory.glob("*.log")))

    def configure_clients(self) -> None:
        self.write_kubeconfig(self.directory / "kubeconfig", "default")
        os.environ["KUBECONFIG"] = str(self.directory / "kubeconfig")
        os.environ["KUBECACHEDIR"] = str(self.directory / "cache")

    def write_kubeconfig(self, path: Path, namespace: str) -> None:
        cluster = {"server": f"https://{NODE_ADDRESS}:6443", "certificate-authority": f"{self.directory}/apiserver.crt"}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "node", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "node", "context": {"cluster": "node", "user": "admin", "namespace": namespace}}],
            "current-context": "node",
        }
        path.write_text(json.dumps(config))

    def create_namespace(self, name: str) -> None:
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})

    def start_api_server(self) -> None:
        (self.directory / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", self.directory / "accounts.key")
        self.spawn(
            "kube-apiserver",
            f"--advertise-address={NODE_ADDRESS}",
            "--authorization-mode=RBAC",
            "--cert-dir=.",
            "--etcd-servers=http://127.0.0.1:2379",
            "--kubelet-preferred-address-types=InternalIP",
            "--service-account-issuer=node",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            f"--service-cluster-ip-range={SERVICE_NETWORK}",
            "--token-auth-file=tokens",
        )

    def import_images(self) -> None:
        eventually(lambda: containers.ctr("version"))
        busybox = Path(shutil.which("busybox") or "busybox")
        containers.import_image(containers.SANDBOX_IMAGE, [busybox], ["busybox", "sleep", "inf"])
        import_binaries(IMAGE["tag"], [self.bin_dir / name for name in BINARIES])

    def start_controllers(self) -> None:
        flags = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]
        self.spawn("kube-scheduler", *flags)
        self.spawn("kube-controller-manager", *flags, "--root-ca-file=apiserver.crt", "--flex-volume-plugin-dir=flex")

    def start_kubelet(self) -> None:
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "containerRuntimeEndpoint": f"unix://{containers.SOCKET}",
            "clusterDNS": [NODE_ADDRESS],
            "clusterDomain": "cluster.local",
            "resolvConf": "/dev/null",
            "volumePluginDir": str(self.directory / "flex"),
            # By default, a changed ConfigMap takes over a minute to reach the pods.
            "syncFrequency": "10s",
            # The kubelet must neither manage the machine nor react to its load.
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "evictionHard": {"memory.available": "0%"},
            "failSwapOn": False,
            "imageGCHighThresholdPercent": 100,
            "localStorageCapacityIsolation": False,
            "makeIPTablesUtilChains": False,
            "oomScoreAdj": 0,
            "protectKernelDefaults": True,
        }
        (self.directory / "kubelet.json").write_text(json.dumps(config))
        self.spawn("kubelet", "--kubeconfig=kubeconfig", "--config=kubelet.json", f"--node-ip={NODE_ADDRESS}")

    def start_networking(self) -> None:
        # As in many real clusters, the cache makes the name of a new pod late or stale.
        (self.directory / "Corefile").write_text(f"""
            .:53 {{
                bind {NODE_ADDRESS}
                cache 30
                kubernetes cluster.local in-addr.arpa {{
                    kubeconfig {self.directory}/kubeconfig node
                    ttl 30
                }}
                template ANY ANY svc {{
                    rcode NXDOMAIN
                }}
            }}
        """)
        self.spawn("coredns")
        self.spawn(
            "kube-proxy",
            "--kubeconfig=kubeconfig",
            "--conntrack-max-per-core=0",
            "--masquerade-all",
            "--oom-score-adj=0",
            "--proxy-mode=nftables",
        )

    def create_volumes(self) -> None:
        storage_class = {
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
        }
        self.request("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)

        for number in range(VOLUME_COUNT):
            path = self.directory / f"volumes/volume-{number}"
            (path / "lost+found").mkdir(mode=0o700, parents=True)
            self.create_volume(path.name, path)

    def create_volume(self, name: str, path: Path, claim: Json | None = None) -> None:
        """Reserves the volume for a claim, if that is given by its namespace and name."""
        any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        spec = {
            "storageClassName": "local",
            "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
            "capacity": {"storage": "100Gi"},
            "claimRef": claim,
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
        }
        self.request("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})

    def check_ready(self) -> None:
        taints = self.get("/api/v1/nodes/node")["spec"].get("taints")
        require(not taints, f"the node is not ready: {taints}")
        self.get("/api/v1/namespaces/default/serviceaccounts/default")
