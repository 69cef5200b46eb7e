"""Takes over the volumes of Go etcd and hands them back, as deploy/helm/bitnami/README.md describes."""

import json
import re
import secrets
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path

from . import checks, contents
from .client import Client
from .node import import_binaries
from .release import CHART, Release
from .stage import Stage
from .support import Failure, eventually, require, run

ADOPT = r"""
version=$(kubectl exec app-etcd-0 -- etcd --version | awk '/^etcd Version/ { print $3 }')
read_secret() { kubectl get secret $1 -o "jsonpath={.data.$2}" | base64 -d; }
read_secret app-etcd etcd-root-password | kubectl create secret generic balsa-root --from-file=password=/dev/stdin
read_secret app-etcd-jwt-token 'jwt-token\.pem' | kubectl create secret generic balsa-jwt --from-file=key=/dev/stdin

printf '\nemulatedVersion: "%s"\n' $version >> balsa.yaml
kubectl delete -f go-etcd.yaml
kubectl wait --for=delete --timeout=5m pod/app-etcd-0 pod/app-etcd-1 pod/app-etcd-2
helm install balsa "$CHART" -f adopt.yaml -f balsa.yaml --wait
"""
GO_BACK = """
helm uninstall balsa
kubectl wait --for=delete --timeout=5m pod/app-etcd-0 pod/app-etcd-1 pod/app-etcd-2
kubectl apply -f go-etcd.yaml
"""


def go_version(go_etcd: Path | None) -> str:
    advice = "name Go etcd 3.5 with --go or ETCD_GO, or choose other events with --only"
    if not go_etcd or not go_etcd.is_file():
        raise Failure(f"the event adoption lacks Go etcd; {advice}")
    version = re.search(r"etcd Version: (3\.5\.\d+)", run(go_etcd.resolve(), "--version"))
    if not version:
        raise Failure(f"{go_etcd} has another version; {advice}")
    return version[1]


def install_go(release: Release, go_etcd: Path) -> None:
    binary = release.directory / "etcd"
    binary.symlink_to(go_etcd.resolve())
    import_binaries("go", [binary])
    shutil.copy(Path(__file__).with_name("go-etcd.yaml"), release.directory)

    key = run("openssl", "genrsa", "-traditional", "2048")
    release.create("secrets", "app-etcd-jwt-token", {"stringData": {"jwt-token.pem": key}})
    release.shell("kubectl apply -f go-etcd.yaml")
    pods = eventually(lambda: checks.check_cluster(release))

    contents.create(release)
    release.client.password = secrets.token_hex(16)
    release.create("secrets", "app-etcd", {"stringData": {"etcd-root-password": release.client.password}})
    call = partial(contents.ensure, Client(), pods[0])
    call("auth/user/add", {"name": "root", "password": release.client.password})
    call("auth/user/grant", {"user": "root", "role": "root"})
    call("auth/enable", {})
    checks.wait_serving(release)


def switch(release: Release, script: str) -> None:
    """Replaces all pods by those of the other server, which must continue the cluster and accept its tokens."""
    client = replace(release.client, token="")
    before = eventually(lambda: client.call(release.pods()[0].address, "maintenance/status", {}))
    client.password = ""

    release.shell(script)
    checks.wait_serving(release)
    contents.check(release)

    address = release.pods()[0].address
    eventually(lambda: client.read_writes(address))
    after = eventually(lambda: client.call(address, "maintenance/status", {}))
    for field in ("cluster_id", "member_id"):
        require(after["header"][field] == before["header"][field], f"the {field} has changed")


def adopt_and_go_back(stage: Stage, go_etcd: Path) -> None:
    release = stage.release("app-etcd")
    version = go_version(go_etcd)
    with stage.step(f"install-go-{version}", release):
        install_go(release, go_etcd)

    with stage.step("adopt", release):
        shutil.copy(CHART.parent / "bitnami/adopt.yaml", release.directory)
        release.values["fullnameOverride"] = "app-etcd"
        release.values["insecure"] = True
        release.values["auth"] = {"rootPasswordSecret": "balsa-root", "jwtSecret": "balsa-jwt"}
        lines = [f"{name}: {json.dumps(value)}" for name, value in release.values.items()]
        (release.directory / "balsa.yaml").write_text("\n".join(lines))
        switch(release, ADOPT)

    # Go etcd then also has to start on a volume that only Balsa has written.
    with stage.step("lose-one", release):
        release.lose_volumes([release.pods()[1]])
        checks.wait_healthy(release)

    with stage.step("go-back", release):
        switch(release, GO_BACK)
