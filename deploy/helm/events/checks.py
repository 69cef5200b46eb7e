"""What must be true after an event."""

import re
import time
from dataclasses import replace
from functools import partial
from itertools import pairwise

from .release import Pod, Release
from .support import Failure, Refusal, Server, eventually, require

METRICS_PORT = 2381
OFFER = re.compile(r"the value 'rescue'\): ([a-z0-9-]+)")
# Members read the rescue file each second, so one that obeys an old code does so within this time.
OBSERVATION_SECONDS = 10


def wait_serving(release: Release) -> None:
    """Waits for a new cluster, and lets the writer use it."""
    eventually(lambda: check_cluster(release))
    release.start_writer()
    wait_healthy(release)


def wait_restarted(release: Release, old_pods: list[Pod]) -> None:
    old_ids = {pod.container_id for pod in old_pods}

    def check(ordinal: int) -> None:
        pod = release.pods()[ordinal]
        require(pod.container_id not in old_ids, f"{pod.name} has not restarted")

    # Each step of a rollout has its own time limit.
    for ordinal in reversed(range(len(old_pods))):
        eventually(partial(check, ordinal))
    wait_healthy(release)


def wait_healthy(release: Release) -> None:
    """Waits for one cluster of all pods, which takes writes and has all acknowledged ones."""
    pods = eventually(lambda: check_cluster(release))
    writer = release.writer
    count = len(writer.acknowledged)
    eventually(lambda: require(len(writer.acknowledged) > count, "the Service takes no writes"))
    for earlier, later in pairwise(writer.revisions):
        require(earlier < later, f"a write got the revision {later} after one with {earlier}")
    for pod in pods:
        check_writes(release, pod)
        if release.client.password:
            check_login_required(release, pod)


def check_cluster(release: Release) -> list[Pod]:
    pods = release.pods()
    for pod in pods:
        if not pod.is_ready:
            raise Failure(f"{pod.name} is not ready: {readiness(pod)}")
    check_rollout(release)

    statuses = {pod.name: release.client.call(pod.address, "maintenance/status", {}) for pod in pods}
    leaders = {(status["header"]["cluster_id"], status.get("leader")) for status in statuses.values()}
    require(len(leaders) == 1, f"the pods differ in their cluster or leader: {leaders}")

    expected = {status["header"]["member_id"]: name for name, status in statuses.items()}
    for pod in pods:
        members = release.client.call(pod.address, "cluster/member/list", {"linearizable": True})["members"]
        names = {member["ID"]: member.get("name") for member in members}
        require(names == expected, f"{pod.name} lists the members {names} instead of {expected}")
        require(not any(member.get("isLearner") for member in members), f"{pod.name} lists a learner")
    return pods


def check_peer_urls(release: Release) -> None:
    """Fails unless each member has only the URL that the members file lists."""
    file = release.get(f"configmaps/{release.name}-members")["data"]["members"]
    listed = set(re.sub(r"#.*", "", file).split())
    members = release.client.call(release.pods()[0].address, "cluster/member/list", {"linearizable": True})["members"]
    stored = {f"{member.get('name')}={url}" for member in members for url in member["peerURLs"]}
    require(stored == listed, f"the peer URLs are {stored} instead of {listed}")


def check_rollout(release: Release) -> None:
    stateful_set = release.node.get(f"/apis/apps/v1/namespaces/{release.namespace}/statefulsets/{release.name}")
    status = stateful_set["status"]
    is_observed = status.get("observedGeneration") == stateful_set["metadata"]["generation"]
    is_updated = status.get("updatedReplicas") == stateful_set["spec"]["replicas"]
    require(is_observed and is_updated, f"the rollout is incomplete: {status}")


def check_writes(release: Release, pod: Pod, *, serializable: bool = False) -> None:
    """Retries a read that fails, but not one that lacks a write."""
    acknowledged = set(release.writer.acknowledged)
    stored = eventually(lambda: release.client.read_writes(pod.address, serializable=serializable))
    lost = sorted(acknowledged - stored)
    require(not lost, f"{pod.name} lacks {len(lost)} acknowledged writes, among them {lost[:5]}")


def check_login_required(release: Release, pod: Pod) -> None:
    try:
        replace(release.client, password="", token="").read_writes(pod.address)
    except Refusal as refusal:
        require("user name is empty" in str(refusal), str(refusal))
    else:
        raise Failure(f"{pod.name} serves a client that has not logged in")


def check_backup(pods: list[Pod]) -> None:
    """Fails unless each member knows all of its changes to be in the backup."""
    for pod in pods:
        page = Server(pod.address, METRICS_PORT).request("GET", "/metrics")
        metrics = {name: float(value) for name, value in re.findall(r"(?m)^balsa_backup_(\w+) (\S+)$", page)}
        has_base = metrics.get("last_base_timestamp_seconds", 0) > 0
        require(has_base and metrics["lag_seconds"] == 0, f"the backup is behind {pod.name}: {metrics}")


def readiness(pod: Pod) -> str:
    """Returns "ready", or else the reason from /readyz."""
    try:
        Server(pod.address, METRICS_PORT).request("GET", "/readyz")
    except Refusal as refusal:
        return str(refusal)
    return "ready"


def wait_idle(release: Release, reason: str) -> None:
    """Waits until all pods log the reason, and checks that they then neither serve nor exit."""

    def check() -> list[Pod]:
        pods = release.pods()
        for pod in pods:
            require(reason in release.log(pod.name), f"the log of {pod.name} does not say '{reason}'")
        return pods

    pods = eventually(check)
    time.sleep(OBSERVATION_SECONDS)
    require(release.pods() == pods, "a pod that should wait has restarted or become ready")
    for pod in pods:
        require(eventually(partial(readiness, pod)) != "ready", f"{pod.name} is ready, but should wait")


def offered_code(pods: list[Pod], prefix: str) -> str:
    """Returns the rescue code that all of the pods offer in /readyz."""
    codes: set[str] = set()
    for pod in pods:
        reason = readiness(pod)
        offer = OFFER.search(reason)
        if not offer or not offer[1].startswith(prefix):
            raise Failure(f"{pod.name} offers no code with '{prefix}': {reason}")
        codes.add(offer[1])
    require(len(codes) == 1, f"the pods offer different codes: {codes}")
    return codes.pop()


def wait_offer(release: Release, emptied: list[Pod], prefix: str) -> None:
    """Waits until the emptied pods offer a new code, and checks that nobody acts without it."""
    count = len(release.writer.acknowledged)
    code = eventually(lambda: offered_code(emptied, prefix))
    require(all(code != values.get("rescue") for values in release.history), f"{code} is offered a second time")

    time.sleep(OBSERVATION_SECONDS)
    require(eventually(lambda: offered_code(emptied, prefix)) == code, f"the offer of {code} did not last")
    require(len(release.writer.acknowledged) == count, "a write was acknowledged without a rescue")
    for pod in release.pods():
        require(code in release.log(pod.name, lines=5000), f"the log of {pod.name} does not offer {code}")
    release.report(f"  the pods wait and offer {code}, while rescue is '{release.values.get('rescue', '')}'")
