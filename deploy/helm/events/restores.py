"""Brings data into waiting pods, with the commands of docs/kubernetes-data.md."""

import shlex
import shutil
import time
from datetime import UTC, datetime

from . import backups, checks, contents
from .release import Release
from .stage import Stage
from .support import require, shell_function

MANUAL = "docs/kubernetes-data.md"
LATE_KEY = "after-the-restored-point"


def save(release: Release) -> None:
    """Saves and checks snapshot.db with the manual's own shell function."""
    variables = f"export PATH={shlex.quote(str(release.node.bin_dir))}:$PATH"
    if release.client.password:
        variables += f" ETCDCTL_USER=root ETCDCTL_PASSWORD={release.client.password}"
    release.shell(f"{variables}\n{shell_function(MANUAL, 'save')}\nsave {release.name}-0 snapshot.db")


def restore(release: Release, arguments: str) -> None:
    """Runs the manual's own shell function in the first pod, once all pods wait for data."""
    checks.wait_idle(release, "has no data")
    release.shell(f"{shell_function(MANUAL, 'restore')}\nrestore {release.name}-0 {arguments}")


def check_restored(release: Release, seen_revision: int) -> None:
    """`seen_revision` is one that clients have seen after the restored point."""
    count = len(release.writer.revisions)
    checks.wait_serving(release)
    revision = release.writer.revisions[count]
    require(revision > seen_revision, f"the revision went back from {seen_revision} to {revision}")
    contents.check(release)
    contents.check_absent(release, LATE_KEY)
    backups.wait_current(release)


def write_late_key(release: Release) -> int:
    """Advances the revision so far that a restore without a bump stays below it."""
    return max(contents.put(release, LATE_KEY) for _ in range(20))


def from_snapshot(stage: Stage) -> None:
    source = stage.release(namespace_suffix="-from")
    target = stage.release()

    with stage.step("save", source):
        source.apply(replicaCount=1, insecure=True)
        checks.wait_serving(source)
        contents.create(source)
        saved_keys = source.writer.acknowledged.copy()
        save(source)
        shutil.copy(source.directory / "snapshot.db", target.directory)
        seen_revision = write_late_key(source)
        source.writer.stopped.set()

    # The source had no authentication, so the restored cluster gets the generated password.
    with stage.step("into-new-release", target):
        target.prepare_backup()
        target.generate_secrets()
        target.use_generated_password()
        target.trust_generated_ca()
        target.apply(clusterState="existing", tls={"enabled": True})
        target.writer.acknowledged = saved_keys.copy()
        restore(target, "snapshot restore - < snapshot.db")
        check_restored(target, seen_revision)

    # The second restore of one snapshot must also exceed the revisions that followed the first.
    with stage.step("after-losing-all", target):
        seen_revision = write_late_key(target)
        target.lose_volumes(target.pods())
        with target.writer.paused():
            target.writer.acknowledged = saved_keys.copy()
        bump = f"--bump-revision=$(({seen_revision}+1000000000)) --mark-compacted"
        restore(target, f"snapshot restore - {bump} < snapshot.db")
        check_restored(target, seen_revision)


def from_other_backup(stage: Stage) -> None:
    source = stage.release()
    drill = stage.release("drill")

    with stage.step("install", source):
        contents.install(source, replicaCount=1)
        backups.wait_current(source)
        save(source)
        with source.writer.paused():
            drill.writer.acknowledged = source.writer.acknowledged.copy()
            # The times of a backup are approximate, so no write may be close to the chosen one.
            time.sleep(5)
            moment = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
            time.sleep(5)
        seen_revision = write_late_key(source)
        backups.wait_current(source)

    with stage.step("point-in-time", drill):
        drill.prepare_backup()
        drill.prepare_password(source.client.password)
        drill.generate_secrets()
        drill.apply(
            fullnameOverride="drill",
            clusterState="existing",
            extraVolumes=[{"name": "source", "persistentVolumeClaim": {"claimName": "balsa-backup", "readOnly": True}}],
            extraVolumeMounts=[{"name": "source", "mountPath": "/source", "readOnly": True}],
        )
        shutil.copy(source.directory / "backup.key", drill.directory / "source.key")
        restore(drill, f"backup restore file:///source --key-file=- --at-time={moment} < source.key")
        drill.shell("kubectl exec -i drill-0 -- etcdutl backup list file:///source --key-file=- < source.key")
        check_restored(drill, seen_revision)

    # The source is still mounted, but its old data must not come back.
    with stage.step("lose-first-volume", drill):
        drill.lose_volumes(drill.pods()[:1])
        checks.wait_healthy(drill)

    with stage.step("source-unchanged", source):
        backups.check_independent(source, drill)
