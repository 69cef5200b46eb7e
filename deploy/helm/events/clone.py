"""Copies of a cluster in other namespaces. The node enforces no network policy, so they can reach the original."""

import json
import re

from . import backups, checks, contents
from .client import encode
from .release import Release
from .stage import Stage
from .support import eventually, require, run

REASON = "its peer URLs differ from those in its data"
# These are the commands of docs/kubernetes-data.md, for a copy that has a backup of its own.
REMOVE_COPIED_OBJECTS = r"""
kubectl delete secret -l owner=helm,name=balsa
kubectl delete statefulset,service,configmap,serviceaccount,pdb,networkpolicy \
  -l app.kubernetes.io/name=balsa,app.kubernetes.io/instance=balsa
kubectl delete secret --ignore-not-found balsa-jwt balsa-peer-tls balsa-server-tls balsa-server-ca
"""
START_COPY = """
helm install balsa "$CHART" -f staging.yaml --wait --set 'clusterState=existing,extraArgs={--update-peer-urls}'
kubectl exec balsa-0 -- etcdctl member list
"""


def copy_storage(original: Release, copy: Release) -> None:
    """Copies the Secrets and the volumes of the members. The backup stays the same one, as a bucket would."""
    volumes = {"balsa-backup": backups.directory(original)}
    for ordinal in range(3):
        claim = f"data-balsa-{ordinal}"
        volumes[claim] = copy.directory / claim
        run("cp", "-a", "--sparse=always", original.volume(claim), volumes[claim])
    for claim, path in volumes.items():
        copy.node.create_volume(f"{copy.namespace}-{claim}", path, {"namespace": copy.namespace, "name": claim})

    copy.prepare_backup((original.directory / "backup.key").read_text())
    copy.prepare_password(original.client.password)
    for name in ("balsa-jwt", "balsa-peer-tls"):
        copy.create("secrets", name, {"data": original.get(f"secrets/{name}")["data"]})
    copy.writer.acknowledged = original.writer.acknowledged.copy()


def clone(stage: Stage) -> None:
    original = stage.release()
    installed = stage.release(namespace_suffix="-helm")
    # A tool that clones a namespace leaves the addresses inside of the manifests as they are.
    verbatim = stage.release(namespace_suffix="-verbatim")

    with stage.step("install", original):
        contents.install(original)
        backups.wait_current(original)
        manifests = re.sub(r"(?m)^  namespace: .*\n", "", original.shell("helm get manifest balsa"))
        (verbatim.directory / "manifests.yaml").write_text(manifests)

    # While the original is paused, only a copy can change the backup.
    with stage.step("copies-spare-backup", original):
        original.pause()
        files = backups.digests(original)
        copy_storage(original, installed)
        copy_storage(original, verbatim)
        installed.apply()
        verbatim.shell("kubectl apply -f manifests.yaml")
        for copy in (installed, verbatim):
            checks.wait_idle(copy, REASON)
            require(backups.directory(copy) == backups.directory(original), "the copy lacks the original's backup")
        require(backups.digests(original) == files, "a copy has changed the backup of the original")

    with stage.step("copies-spare-original", original):
        original.apply(replicaCount=3)
        checks.wait_healthy(original)
        for copy in (installed, verbatim):
            checks.wait_idle(copy, REASON)
        original_pods = original.pods()

    with stage.step("start-copy", verbatim):
        verbatim.create_shared_claim("own-backup")
        verbatim.values["backup"]["existingClaim"] = "own-backup"
        (verbatim.directory / "staging.yaml").write_text(json.dumps(verbatim.values))
        verbatim.shell(REMOVE_COPIED_OBJECTS)
        verbatim.generate_secrets()
        verbatim.shell(START_COPY)
        checks.wait_serving(verbatim)
        eventually(lambda: checks.check_peer_urls(verbatim))
        contents.check(verbatim)
        contents.check_absent(verbatim, original.writer.acknowledged[-1])

    with stage.step("empty-copy", original):
        everything = {"key": encode("\0"), "range_end": encode("\0")}
        contents.ensure(verbatim.client, verbatim.pods()[0], "kv/deleterange", everything)
        backups.check_independent(original, verbatim)
        eventually(lambda: checks.check_peer_urls(original))
        require(original.pods() == original_pods, "a pod of the original has restarted")
