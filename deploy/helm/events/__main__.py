"""The command line."""

import argparse
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import isolation, scenario
from .node import Node, check_programs
from .release import Release
from .support import Failure, require

VARIANTS = ["plain", "secure"]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="deploy/helm/events/run",
        description="Tests the chart under a writer, on a private Kubernetes node without a route outside. Needs root.",
        epilog="\n  ".join(["events:", *scenario.NAMES]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("bin_dir", metavar="BIN-DIR", type=Path, help="directory with etcd, etcdctl and etcdutl")
    parser.add_argument("--variant", choices=VARIANTS, help="run only this variant; 'secure' has TLS and users")
    parser.add_argument("--begin", metavar="EVENT", choices=scenario.NAMES, help="prepare this event, and begin there")
    parser.add_argument("--end", metavar="EVENT", choices=scenario.NAMES, help="stop after this event")
    parser.add_argument("--store", metavar="ETCD", type=Path, help="etcd of the control plane (default: BIN-DIR/etcd)")
    parser.add_argument(
        "--command",
        nargs=argparse.REMAINDER,
        help="run the rest of the line instead of the events; it gets KUBECONFIG, the image balsa:events, "
        f"and the node's logs and volumes in {isolation.DIRECTORY_VARIABLE}",
    )
    parser.set_defaults(begin=scenario.NAMES[0], end=scenario.NAMES[-1])
    return parser.parse_args()


def main() -> int:
    arguments = parse_arguments()
    events = scenario.select(arguments.begin, arguments.end)
    check_programs(arguments.bin_dir)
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

    variants = [arguments.variant] if arguments.variant else VARIANTS
    releases = [Release(node, variant, is_secure=variant == "secure") for variant in variants]
    with ThreadPoolExecutor() as pool:
        has_passed = all(list(pool.map(lambda release: scenario.play(release, events), releases)))
    print(f"{'Passed' if has_passed else 'FAILED'} after {time.monotonic() - started:.0f} s.")
    return 0 if has_passed else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failure, OSError) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
