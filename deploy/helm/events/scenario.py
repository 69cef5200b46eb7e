"""The life of one release, as a sequence of events in which each prepares the next."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from . import checks, containers
from .release import EXTRA_ARGS, Release
from .stage import Stage
from .support import Failure, eventually, require

# The time for a ConfigMap to arrive, and the 30 s after which a leader would remove members.
REMOVAL_SECONDS = 45


def install(release: Release, replicas: int) -> None:
    release.apply(replicaCount=replicas)
    release.use_generated_password()
    checks.wait_serving(release)


def scale(release: Release, replicas: int) -> None:
    release.apply(replicaCount=replicas)
    checks.wait_healthy(release)


def grow_onto_old_claims(release: Release) -> None:
    old_claims = {name: release.claim_uid(name) for name in ("balsa-3", "balsa-4")}
    scale(release, 5)
    for name, uid in old_claims.items():
        require(release.claim_uid(name) == uid, f"{name} has a new claim")


def shrink_too_far(release: Release) -> None:
    try:
        release.apply(replicaCount=1)
    except Failure as failure:
        require("memberCount" in str(failure), f"the refusal does not say how to stage the shrink: {failure}")
    else:
        raise Failure("Helm has accepted a shrink that loses the quorum")
    checks.wait_healthy(release)


def roll_back_across_sizes(release: Release) -> None:
    """Returns to one replica, which the chart cannot refuse. The way out is that of the chart's README."""
    release.roll_back(1)
    time.sleep(REMOVAL_SECONDS)
    eventually(lambda: require(not release.pods()[0].is_ready, "one of three voters is ready on its own"))

    release.report("  the quorum is lost; an upgrade to replicaCount=3 brings the pods back")
    scale(release, 3)


def upgrade(release: Release) -> None:
    pods = release.pods()
    release.apply(extraArgs=[*EXTRA_ARGS, "--max-txn-ops=256"])
    checks.wait_restarted(release, pods)


def roll_back(release: Release) -> None:
    pods = release.pods()
    release.roll_back(release.revision - 1)
    checks.wait_restarted(release, pods)


def kill_all(release: Release) -> None:
    pods = release.pods()
    containers.kill([pod.container_id for pod in pods])
    checks.wait_restarted(release, pods)


def lose_one(release: Release, ordinal: int) -> None:
    release.lose_volumes([release.pods()[ordinal]])
    checks.wait_healthy(release)


def lose_two(release: Release) -> None:
    """Spares the last pod, because the first is the one that might wrongly bootstrap or restore."""
    pods = release.pods()
    survivor = pods[2]
    release.report(f"  the writer pauses, so that {survivor.name} and the backup have all writes before the loss")
    # A login needs a quorum, so the token must not expire before the last check.
    release.client.token = ""
    with release.writer.paused():
        for pod in pods:
            checks.check_writes(release, pod)
        # The metrics of the backup need a moment to reflect the last write.
        time.sleep(3)
        eventually(lambda: checks.check_backup(pods))
        release.lose_volumes(pods[:2])

    checks.wait_offer(release, release.pods()[:2], "recover-")
    checks.check_writes(release, survivor, serializable=True)


def lose_all(release: Release) -> None:
    """Must follow `lose_two`, since which no write was acknowledged that the backup lacks."""
    release.lose_volumes(release.pods())
    checks.wait_offer(release, release.pods(), "restore-")


def rescue(release: Release, prefix: str) -> None:
    """Sets the offered code, and leaves it on."""
    release.apply(rescue=eventually(lambda: checks.offered_code(release.pods()[:2], prefix)))
    checks.wait_healthy(release)


@dataclass(frozen=True)
class Event:
    name: str
    action: Callable[[Release], None]
    # The event that must run first if a run begins here. The default is an installation with three replicas.
    needs: str | None = "install-3"


EVENTS = [
    Event("install", partial(install, replicas=1), needs=None),
    Event("grow-1-to-3", partial(scale, replicas=3), needs="install"),
    Event("rollback-across-sizes", roll_back_across_sizes, needs="grow-1-to-3"),
    Event("refused-shrink", shrink_too_far),
    Event("upgrade", upgrade),
    Event("rollback", roll_back, needs="upgrade"),
    Event("kill-all", kill_all),
    Event("lose-one", partial(lose_one, ordinal=1)),
    Event("lose-two", lose_two),
    Event("recover", partial(rescue, prefix="recover-"), needs="lose-two"),
    Event("recovered-lose-one", partial(lose_one, ordinal=2), needs="recover"),
    Event("recovered-lose-two", lose_two, needs="recover"),
    Event("recovered-lose-all", lose_all, needs="recovered-lose-two"),
    Event("restore", partial(rescue, prefix="restore-"), needs="lose-all"),
    Event("restored-lose-one", partial(lose_one, ordinal=0), needs="restore"),
    Event("restored-lose-two", lose_two, needs="restore"),
    Event("restored-lose-all", lose_all, needs="restored-lose-two"),
    Event("restore-again", partial(rescue, prefix="restore-"), needs="restored-lose-all"),
    Event("grow-3-to-5", partial(scale, replicas=5)),
    Event("shrink-5-to-3", partial(scale, replicas=3), needs="grow-3-to-5"),
    Event("grow-onto-old-claims", grow_onto_old_claims, needs="shrink-5-to-3"),
]
# These only prepare a run that begins in the middle.
SHORTCUTS = [
    Event("install-3", partial(install, replicas=3), needs=None),
    Event("lose-all", lose_all, needs="lose-two"),
]
NAMES = [event.name for event in EVENTS]


def select(first: str, last: str) -> list[Event]:
    """Returns a range of the events, after those that prepare the first."""
    by_name = {event.name: event for event in EVENTS + SHORTCUTS}
    events = EVENTS[NAMES.index(first) : NAMES.index(last) + 1]
    require(bool(events), f"{last} comes before {first}; --help shows the order")
    while needed := events[0].needs:
        events.insert(0, by_name[needed])
    return events


def play(stage: Stage, events: list[Event], *, is_secure: bool) -> None:
    release = stage.release()
    release.prepare_backup()
    if is_secure:
        release.prepare_tls()

    for event in events:
        with stage.step(event.name, release):
            event.action(release)
