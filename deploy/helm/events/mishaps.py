"""Pods that cannot start, and the upgrades that mend them."""

from datetime import UTC, datetime, timedelta

from . import backups, checks, contents
from .node import IMAGE
from .release import Release
from .stage import Stage
from .support import eventually, require

META_PAGES_BYTES = 8192


def damage(release: Release) -> None:
    release.pause()
    with (release.volume("data-balsa-0") / "data/member/snap/db").open("r+b") as database:
        database.write(bytes(META_PAGES_BYTES))
    release.apply(replicaCount=1)
    checks.wait_offer(release, eventually(release.pods), "salvage-")


def salvage_lone_pod(stage: Stage) -> None:
    release = stage.release()
    with stage.step("install", release):
        contents.install(release, replicaCount=1)
        backups.wait_current(release)

    with stage.step("damage", release):
        damage(release)

    with stage.step("salvage", release):
        release.apply(rescue=checks.offered_code(release.pods(), "salvage-"))
        checks.wait_healthy(release)
        contents.check(release)
        backups.wait_current(release)

    # The code that is left on must not fit the next incident.
    with stage.step("salvaged-damage", release):
        damage(release)


def check_image_missing(release: Release) -> None:
    statuses = [status for pod in release.pod_resources() for status in pod["status"].get("containerStatuses", [])]
    reasons = [status["state"].get("waiting", {}).get("reason") for status in statuses]
    require(reasons == ["ErrImageNeverPull"] * 3, f"the pods wait for {reasons} instead of their image")


def correct_image(stage: Stage) -> None:
    release = stage.release()
    with stage.step("install", release):
        release.apply(image=IMAGE | {"tag": "missing", "pullPolicy": "Never"})
        eventually(lambda: check_image_missing(release))

    with stage.step("correct", release):
        release.apply(image=IMAGE)
        release.use_generated_password()
        checks.wait_serving(release)

    with stage.step("next-upgrade", release):
        release.apply()
        state = release.get("configmaps/balsa-members")["data"]["cluster-state"]
        require(state == "existing", f"the state of the running cluster is still '{state}'")


def start_late(stage: Stage) -> None:
    release = stage.release()
    with stage.step("install", release):
        release.apply(bootstrapUntil="2021-01-01")
        release.use_generated_password()
        checks.wait_idle(release, "the value 'bootstrapUntil'")
        containers = [pod.container_id for pod in release.pods()]

    with stage.step("permit", release):
        release.apply(bootstrapUntil=(datetime.now(UTC) + timedelta(hours=1)).isoformat(timespec="seconds"))
        checks.wait_serving(release)
        require([pod.container_id for pod in release.pods()] == containers, "the new time has restarted a pod")

    # Like the first revision of any release after an hour, this one has the state "new" and a time that has passed.
    with stage.step("roll-back-and-lose-all", release):
        release.roll_back(1)
        release.lose_volumes(release.pods())
        checks.wait_idle(release, "the value 'bootstrapUntil'")
