"""Upgrades that change the chart or the peer URLs of a running cluster."""

from pathlib import Path

from . import backups, checks, contents
from .node import BINARIES, IMAGE, import_binaries
from .release import EXTRA_ARGS
from .stage import Stage
from .support import REPOSITORY, Failure, eventually, require, run


def released_tree() -> str:
    return (REPOSITORY / ".ci/released").read_text().strip() + ":deploy/helm/balsa"


def check_inputs(old_bin_dir: Path | None) -> None:
    if old_bin_dir:
        for name in BINARIES:
            require((old_bin_dir / name).is_file(), f"{old_bin_dir / name} is missing; .ci/releases builds it")
    try:
        run("git", "cat-file", "-e", released_tree(), cwd=REPOSITORY)
    except Failure as failure:
        raise Failure(f"{failure}\nold-chart needs the released commit; use a clone with all history") from failure


def from_old_chart(stage: Stage, old_bin_dir: Path | None) -> None:
    release = stage.release()
    with stage.step("install", release):
        release.chart = release.directory / "released.tgz"
        run("git", "archive", "--prefix=balsa/", "--output", release.chart, released_tree(), cwd=REPOSITORY)
        bin_dir = old_bin_dir or stage.node.bin_dir
        release.report(f"  the chart {released_tree()} runs the binaries in {bin_dir}")
        release.prepare_tls()
        contents.install(release, image=import_binaries("released", [bin_dir / name for name in BINARIES]))
        backups.wait_current(release)

    # With --reuse-values, the new templates get none of the new chart's defaults.
    with stage.step("reuse-values", release):
        pods = release.pods()
        release.shell(f'helm upgrade balsa "$CHART" --reuse-values --set image.tag={IMAGE["tag"]}')
        checks.wait_restarted(release, pods)
        contents.check(release)
        backups.wait_current(release)

    with stage.step("rollback", release):
        pods = release.pods()
        release.roll_back(1)
        checks.wait_restarted(release, pods)
        contents.check(release)


def switch_tls_on(stage: Stage) -> None:
    release = stage.release()
    with stage.step("install", release):
        contents.install(release)
        backups.wait_current(release)

    with stage.step("refused-without-flag", release):
        release.prepare_tls()
        try:
            release.apply()
        except Failure as failure:
            require("peer URLs" in str(failure), f"Helm has refused TLS for another reason: {failure}")
        else:
            raise Failure("Helm has accepted new peer URLs without --update-peer-urls")

    with stage.step("switch", release):
        release.apply(extraArgs=[*EXTRA_ARGS, "--update-peer-urls"])
        release.delete_pods()
        checks.wait_serving(release)
        eventually(lambda: checks.check_peer_urls(release))
        contents.check(release)
        backups.wait_current(release)

    with stage.step("remove-flag", release):
        pods = release.pods()
        release.apply(extraArgs=EXTRA_ARGS)
        checks.wait_restarted(release, pods)
        backups.wait_current(release)
