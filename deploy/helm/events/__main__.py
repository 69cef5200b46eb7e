"""The command line."""

import argparse
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from . import (
    adoption,
    clone,
    generated,
    isolation,
    mishaps,
    restores,
    scenario,
    upgrades,
)
from .node import Node, check_programs
from .stage import Stage
from .support import Failure, require

VARIANTS = ["plain", "secure"]
INDEPENDENT = {
    "trial": "keeps the generated Secrets through upgrades, rollbacks and an uninstallation, with rights in one namespace",
    "adoption": "adopts the volumes of Go etcd in Bitnami's layout, and goes back; needs --go",
    "snapshot": "moves a snapshot into a new release, and again after the loss of all volumes",
    "clone": "starts copies of the volumes in other namespaces",
    "old-defaults": "upgrades from the defaults of the old chart, and rolls back",
    "old-production": "does the same with its production values",
    "other-backup": "restores a point in time from the backup of a running cluster",
    "tls-later": "switches TLS on in a running cluster",
    "salvage": "damages the database of a lone pod, and confirms the salvage",
    "wrong-image": "corrects an installation that has failed for its image",
    "late-start": "permits a bootstrap after its time has passed, and then loses all volumes",
}


def parse_arguments() -> argparse.Namespace:
    sequence = "".join(f"  {name}\n" for name in scenario.NAMES)
    independent = "".join(f"  {name:16}{text}\n" for name, text in INDEPENDENT.items())
    parser = argparse.ArgumentParser(
        prog="deploy/helm/events/run",
        description="Tests the chart under a writer, on a private Kubernetes node without a route outside. Needs root.",
        epilog=f"events of 'plain' and 'secure', in their order:\n{sequence}\nindependent events:\n{independent}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("bin_dir", metavar="BIN-DIR", type=Path, help="directory with etcd, etcdctl and etcdutl")
    selection = parser.add_mutually_exclusive_group()
    selection.add_argument(
        "--only",
        metavar="NAME",
        nargs="+",
        choices=[*VARIANTS, *INDEPENDENT],
        help="run only these variants and independent events",
    )
    selection.add_argument("--variant", choices=VARIANTS, help="run only this variant; 'secure' has mutual TLS for clients")
    parser.add_argument("--begin", metavar="EVENT", choices=scenario.NAMES, help="prepare this event, and begin there")
    parser.add_argument("--end", metavar="EVENT", choices=scenario.NAMES, help="stop after this event")
    parser.add_argument("--jobs", metavar="N", type=int, default=5, help="how many run side by side (default: 5)")
    parser.add_argument(
        "--go", metavar="ETCD", type=Path, default=os.environ.get("ETCD_GO"), help="Go etcd 3.5 (default: ETCD_GO)"
    )
    parser.add_argument("--old", metavar="DIR", type=Path, help="binaries for the old chart (default: BIN-DIR)")
    parser.add_argument(
        "--old-commit",
        metavar="COMMIT",
        default=upgrades.released_commit(),
        help="commit of the old chart (default: that in .ci/released)",
    )
    parser.add_argument("--store", metavar="ETCD", type=Path, help="etcd of the control plane (default: BIN-DIR/etcd)")
    parser.add_argument(
        "--command",
        nargs=argparse.REMAINDER,
        help="run the rest of the line instead of the events; it gets KUBECONFIG, the image balsa:events, "
        f"and the node's logs and volumes in {isolation.DIRECTORY_VARIABLE}",
    )
    return parser.parse_args()


def select(arguments: argparse.Namespace) -> dict[str, Callable[[Stage], None]]:
    """Returns what to run, by name. Fails if an input of one of them is missing."""
    if arguments.only:
        names = arguments.only
    elif arguments.variant:
        names = [arguments.variant]
    elif arguments.begin or arguments.end:
        names = VARIANTS
    else:
        names = [*VARIANTS, *INDEPENDENT]

    if "adoption" in names:
        adoption.go_version(arguments.go)
    if "old-defaults" in names or "old-production" in names:
        upgrades.check_inputs(arguments.old_commit, arguments.old)

    events = scenario.select(arguments.begin or scenario.NAMES[0], arguments.end or scenario.NAMES[-1])
    from_old_chart = partial(upgrades.from_old_chart, commit=arguments.old_commit, old_bin_dir=arguments.old)
    actions: dict[str, Callable[[Stage], None]] = {
        "plain": partial(scenario.play, events=events, is_secure=False),
        "secure": partial(scenario.play, events=events, is_secure=True),
        "trial": generated.trial,
        "adoption": partial(adoption.adopt_and_go_back, go_etcd=arguments.go),
        "snapshot": restores.from_snapshot,
        "clone": clone.clone,
        "old-defaults": partial(from_old_chart, is_production=False),
        "old-production": partial(from_old_chart, is_production=True),
        "other-backup": restores.from_other_backup,
        "tls-later": upgrades.switch_tls_on,
        "salvage": mishaps.salvage_lone_pod,
        "wrong-image": mishaps.correct_image,
        "late-start": mishaps.start_late,
    }
    return {name: actions[name] for name in names}


def main() -> int:
    arguments = parse_arguments()
    check_programs(arguments.bin_dir)
    actions = {} if arguments.command else select(arguments)
    require(arguments.jobs > 0, "--jobs must be at least 1")
    require(os.geteuid() == 0, "the node needs namespaces and mounts; run this as root")

    node = Node(isolation.enter(), arguments.bin_dir.resolve())
    started = time.monotonic()
    try:
        node.start((arguments.store or node.bin_dir / "etcd").resolve())
    except Failure as failure:
        raise Failure(f"{node.logs()}\nthe node did not start: {failure}") from failure
    print(f"The node is ready after {time.monotonic() - started:.0f} s.")
    if arguments.command:
        return subprocess.call(arguments.command)

    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = {name: pool.submit(Stage(node, name).play, action) for name, action in actions.items()}
    failed = [name for name, has_passed in results.items() if not has_passed.result()]
    print(f"{'FAILED' if failed else 'Passed'} after {time.monotonic() - started:.0f} s: {' '.join(failed or actions)}")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failure, OSError) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
