"""Checks of the continuous backup of a release."""

import hashlib
import secrets
import time
from pathlib import Path

from . import checks, contents
from .release import Release
from .support import eventually, require, run


def directory(release: Release) -> Path:
    return release.volume(release.values["backup"]["existingClaim"])


def timelines(release: Release) -> list[int]:
    return sorted(int(path.name) for path in directory(release).glob("timelines/*") if path.name.isdigit())


def inspect(release: Release, *arguments: str) -> str:
    """Runs a subcommand of `etcdutl backup` on the newest timeline."""
    numbers = timelines(release)
    require(bool(numbers), "the backup is empty")
    flags = [f"--timeline={numbers[-1]}", f"--key-file={release.directory}/backup.key"]
    return run(release.node.bin_dir / "etcdutl", "backup", *arguments, directory(release).as_uri(), *flags)


def digests(release: Release) -> dict[Path, bytes]:
    files = filter(Path.is_file, directory(release).rglob("*"))
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in files}


def wait_current(release: Release) -> None:
    """Waits until the backup has a new write, and with it all earlier ones, and verifies the backup."""
    key = f"uploaded/{secrets.token_hex(4)}"

    def check() -> None:
        # The log of a timeline lacks the writes before its first base, so each attempt writes again.
        contents.put(release, key)
        time.sleep(3)
        require(key in inspect(release, "log", "--prefix", key), "the backup lacks a new write")

    eventually(check)
    report = inspect(release, "verify")
    require("no problems found" in report, report)


def check_independent(original: Release, copy: Release) -> None:
    """Checks that a write to the copy reaches only its own backup, and that the original continues as before."""
    key = "only-in-the-copy"
    contents.put(copy, key)
    wait_current(copy)

    checks.wait_healthy(original)
    contents.check(original)
    contents.check_absent(original, key)
    wait_current(original)
    require(timelines(original) == [1], f"the backup of the original has the timelines {timelines(original)}")
    require(key not in inspect(original, "log"), "the backup of the original has a write of the copy")
