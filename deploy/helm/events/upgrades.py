"""Upgrades that change the chart or the peer URLs of a running cluster."""

from pathlib import Path

from . import backups, checks, contents
from .node import BINARIES, IMAGE, import_binaries
from .release import CHART, EXTRA_ARGS, Release
from .stage import Stage
from .support import REPOSITORY, Failure, eventually, require, run

CHART_PATH = "deploy/helm/balsa"


def released_commit() -> str:
    return (REPOSITORY / ".ci/released").read_text().strip()


def check_inputs(commit: str, old_bin_dir: Path | None) -> None:
    if old_bin_dir:
        for name in BINARIES:
            require((old_bin_dir / name).is_file(), f"{old_bin_dir / name} is missing; .ci/releases builds it")
    try:
        run("git", "cat-file", "-e", f"{commit}:{CHART_PATH}", cwd=REPOSITORY)
    except Failure as failure:
        raise Failure(f"{failure}\nthe old chart needs the commit {commit}; use a clone with all history") from failure


def prepare_production(release: Release, commit: str) -> None:
    """Uses the production values of a commit, with the Secrets that they name, on a single node."""
    file = release.directory / "values-production.yaml"
    file.write_text(run("git", "show", f"{commit}:{CHART_PATH}/{file.name}", cwd=REPOSITORY))
    release.values_files = [file]
    release.values["podAntiAffinity"] = "soft"

    release.prepare_backup()
    release.prepare_password()
    release.prepare_tls()
    release.create("secrets", "balsa-jwt", {"stringData": {"key": run("openssl", "genrsa", "2048")}})
    for name in ("auth", "tls"):
        del release.values[name]


def secret_names(release: Release) -> set[str]:
    return {secret["metadata"]["name"] for secret in release.get("secrets?labelSelector=owner!=helm")["items"]}


def from_old_chart(stage: Stage, commit: str, old_bin_dir: Path | None, *, is_production: bool) -> None:
    release = stage.release()

    def check() -> None:
        names = secret_names(release)
        require(names == old_names, f"the release has the Secrets {names} instead of {old_names}")
        if is_production:
            contents.check(release)
            backups.wait_current(release)

    with stage.step("install", release):
        release.chart = release.directory / "released.tgz"
        run("git", "archive", "--prefix=balsa/", "--output", release.chart, f"{commit}:{CHART_PATH}", cwd=REPOSITORY)
        bin_dir = old_bin_dir or stage.node.bin_dir
        release.report(f"  the chart of {commit} runs the binaries in {bin_dir}")
        if is_production:
            prepare_production(release, commit)
        release.apply(image=import_binaries(stage.name, [bin_dir / name for name in BINARIES]))
        if not is_production and "--root-password-file" in release.shell("helm get manifest balsa"):
            release.use_generated_password()
        checks.wait_serving(release)
        old_names = secret_names(release)
        if is_production:
            contents.create(release)
        check()

    # With --reuse-values, the new templates get none of the new chart's defaults.
    with stage.step("reuse-values", release):
        pods = release.pods()
        release.shell(f'helm upgrade balsa "$CHART" --reuse-values --set image.tag={IMAGE["tag"]}')
        checks.wait_restarted(release, pods)
        check()

    with stage.step("new-defaults", release):
        release.chart = CHART
        release.apply(image=IMAGE)
        checks.wait_healthy(release)
        check()

    with stage.step("rollback", release):
        pods = release.pods()
        release.roll_back(1)
        checks.wait_restarted(release, pods)
        check()


def switch_tls_on(stage: Stage) -> None:
    release = stage.release()
    with stage.step("install", release):
        contents.install(release, insecure=True)
        backups.wait_current(release)

    with stage.step("refused-without-flag", release):
        release.values["tls"] = {"enabled": True}
        try:
            release.apply()
        except Failure as failure:
            require("peer URLs" in str(failure), f"Helm has refused TLS for another reason: {failure}")
        else:
            raise Failure("Helm has accepted new peer URLs without --update-peer-urls")

    with stage.step("switch", release):
        release.apply(extraArgs=[*EXTRA_ARGS, "--update-peer-urls"])
        release.trust_generated_ca()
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
