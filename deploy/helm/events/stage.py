"""Runs a sequence of steps in namespaces of its own, so that several can share the node."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from .node import Node
from .release import Release
from .support import Failure


class Stage:
    def __init__(self, node: Node, name: str) -> None:
        self.node = node
        self.name = name
        self.releases: list[Release] = []

    def release(self, name: str = "balsa", *, namespace_suffix: str = "", creates_namespace: bool = True) -> Release:
        """Returns a release that is not installed yet, and creates its namespace if necessary."""
        namespace = self.name + namespace_suffix
        if creates_namespace and all(release.namespace != namespace for release in self.releases):
            self.node.create_namespace(namespace)
        self.releases.append(Release(self.node, namespace, name))
        return self.releases[-1]

    @contextmanager
    def step(self, name: str, release: Release) -> Iterator[None]:
        """Reports the duration of a step, and what the writer of the release has noticed."""
        writer = release.writer
        started = time.monotonic()
        failed_before = writer.failed_count
        acknowledged_before = len(writer.revisions)
        try:
            yield
        except Failure as failure:
            raise Failure(f"{name}: {failure}") from failure

        seconds = time.monotonic() - started
        failed = writer.failed_count - failed_before
        acknowledged = len(writer.revisions) - acknowledged_before
        release.report(f"{name:22} {seconds:4.0f} s {failed:4} failed writes {acknowledged:5} acknowledged")

    def play(self, action: Callable[["Stage"], None]) -> bool:
        """Returns whether the action has passed. Its pods stop afterwards, to leave the CPU to others."""
        try:
            action(self)
        except (Failure, OSError) as failure:
            details = "\n".join(release.describe() for release in self.releases)
            sys.stdout.write(f"{self.name:14} FAILED: {failure}\n{details}\n")
            return False
        finally:
            for release in self.releases:
                release.writer.stopped.set()
                with suppress(Failure):
                    self.node.request("DELETE", f"/apis/apps/v1/namespaces/{release.namespace}/statefulsets")
        return True
