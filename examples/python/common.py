"""What the examples share: a connection, retries, a renewed lease, and the queue of locks and elections."""

import asyncio
import contextlib
import os
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable

import aetcd


def connect() -> aetcd.Client:
    """Returns a client for all members in ETCDCTL_ENDPOINTS."""
    endpoints = os.environ.get("ETCDCTL_ENDPOINTS", "")
    if not endpoints or "https://" in endpoints:
        sys.exit("set ETCDCTL_ENDPOINTS, for example to 127.0.0.1:2379; aetcd has no TLS")

    addresses = []
    for endpoint in endpoints.split(","):
        host, _, port = endpoint.removeprefix("http://").rpartition(":")
        addresses.append(f"{socket.gethostbyname(host)}:{port}")
    # aetcd takes one host and port, but joins them into a target of gRPC, which may list several addresses.
    target, _, last_port = f"ipv4:{','.join(addresses)}".rpartition(":")
    options = {
        "grpc.lb_policy_name": "round_robin",
        "grpc.max_reconnect_backoff_ms": 2_000,
        # Without pings, the client would not notice a host that has vanished.
        "grpc.keepalive_time_ms": 10_000,
        "grpc.keepalive_timeout_ms": 5_000,
        "grpc.http2.ping_timeout_ms": 5_000,
        "grpc.http2.max_pings_without_data": 0,
    }
    client = aetcd.Client(target, int(last_port), timeout=3, options=options)
    # A member without a leader ends a watch, instead of leaving it silent.
    client.metadata = (("hasleader", "true"),)
    return client


async def repeat(step: Callable[[], Awaitable[None]]) -> None:
    """Calls step forever, and pauses after each error."""
    while True:
        try:
            await step()
        except (aetcd.ClientError, TimeoutError) as error:
            print(f"trying again: {error!r}", file=sys.stderr)
            await asyncio.sleep(1)


@contextlib.asynccontextmanager
async def session(client: aetcd.Client, ttl: int) -> AsyncIterator[int]:
    """Yields the ID of a lease, and renews it. If the lease is lost, the block ends with TimeoutError."""
    now = asyncio.get_running_loop().time

    async def renew(expiry: asyncio.Timeout) -> None:
        while True:
            await asyncio.sleep(ttl / 10)
            sent_at = now()
            with contextlib.suppress(aetcd.ClientError):
                # A lease that no longer exists has the TTL 0, which ends the block at once.
                if (renewed := await lease.refresh()) and not expiry.expired():
                    expiry.reschedule(sent_at + renewed.TTL)

    requested_at = now()
    lease = await client.lease(ttl)
    try:
        async with asyncio.timeout_at(requested_at + lease.ttl) as expiry:
            renewals = asyncio.create_task(renew(expiry))
            try:
                yield lease.id
            finally:
                renewals.cancel()
    finally:
        with contextlib.suppress(aetcd.ClientError):
            await lease.revoke()


async def wait_for_change(client: aetcd.Client, prefix: bytes, read: aetcd.GetRange) -> None:
    """Returns when the keys may differ from those that were read, also if the watch breaks or is compacted."""
    await client.watch_prefix_once(prefix, start_revision=read.header.revision + 1)


async def wait_for_turn(client: aetcd.Client, name: bytes, lease: int, value: bytes = b"") -> aetcd.Get:
    """Joins the queue of a lock or an election, as Go's client does. Returns the own key once it is the oldest."""
    prefix = name + b"/"
    key = b"%s%x" % (prefix, lease)
    await client.put(key, value, lease=lease)
    while True:
        queue = await client.get_prefix(prefix, sort_order="ascend", sort_target="create")
        own: aetcd.Get | None = await client.get(key)
        if own is None:
            raise TimeoutError("the lease is lost")
        if queue[0].key == key:
            return own
        await wait_for_change(client, prefix, queue)
