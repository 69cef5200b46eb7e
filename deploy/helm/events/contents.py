"""A user, a role and a lease, which must survive each move of the data."""

from dataclasses import replace
from functools import partial

from . import checks
from .client import Client, encode
from .release import Pod, Release
from .support import Failure, Json, Refusal, eventually, require

USER = "app"
PASSWORD = "password of app"
LEASE_ID = 4711
LEASE_SECONDS = 7200
LEASED_KEY = "app/leased"


def install(release: Release, **values: object) -> None:
    """Installs a cluster with authentication, a backup, a writer and the contents."""
    release.prepare_backup()
    release.prepare_password()
    release.apply(**values)
    checks.wait_serving(release)
    create(release)


def ensure(client: Client, pod: Pod, method: str, request: Json) -> None:
    """Retries a change. An attempt that has timed out may have been applied."""

    def attempt() -> None:
        try:
            client.call(pod.address, method, request)
        except Refusal as refusal:
            if "already exists" not in str(refusal):
                raise

    eventually(attempt)


def create(release: Release) -> None:
    pod = release.pods()[0]
    call = partial(ensure, release.client, pod)
    permission = {"permType": "READWRITE", "key": encode("app/"), "range_end": encode("app0")}
    call("auth/role/add", {"name": USER})
    call("auth/role/grant", {"name": USER, "perm": permission})
    call("auth/user/add", {"name": USER, "password": PASSWORD})
    call("auth/user/grant", {"user": USER, "role": USER})
    call("lease/grant", {"ID": LEASE_ID, "TTL": LEASE_SECONDS})
    eventually(lambda: release.client.put(pod.address, LEASED_KEY, LEASE_ID))


def check(release: Release) -> None:
    for pod in release.pods():
        eventually(partial(check_user, release, pod))
        eventually(partial(check_lease, release, pod))


def check_user(release: Release, pod: Pod) -> None:
    client = replace(release.client, user=USER, password=PASSWORD, token="")
    require(client.has_key(pod.address, LEASED_KEY), f"{pod.name} lacks the key {LEASED_KEY}")
    try:
        client.read_writes(pod.address)
    except Refusal as refusal:
        require("permission denied" in str(refusal), str(refusal))
    else:
        raise Failure(f"{pod.name} lets {USER} read keys outside of its role")


def check_lease(release: Release, pod: Pod) -> None:
    lease = release.client.call(pod.address, "lease/timetolive", {"ID": LEASE_ID, "keys": True})
    require(int(lease.get("TTL", 0)) > 0, f"the lease has ended on {pod.name}: {lease}")
    require(int(lease["grantedTTL"]) == LEASE_SECONDS, f"the lease has another TTL on {pod.name}: {lease}")
    require(lease.get("keys") == [encode(LEASED_KEY)], f"the lease has other keys on {pod.name}: {lease}")


def put(release: Release, key: str) -> int:
    """Writes a key that marks a cluster or a point in time, and returns its revision."""
    return eventually(lambda: release.client.put(release.pods()[0].address, key))


def check_absent(release: Release, key: str) -> None:
    for pod in release.pods():
        is_present = eventually(partial(release.client.has_key, pod.address, key))
        require(not is_present, f"{release.namespace}/{pod.name} has the key {key}")
