"""Registers the address in its argument below services/web/, and prints all addresses whenever they change."""

import asyncio
import sys

import aetcd

import common

PREFIX = b"services/web/"


async def register(client: aetcd.Client, address: bytes) -> None:
    """Keeps the address registered until its lease is lost."""
    async with common.session(client, ttl=10) as lease:
        await client.put(PREFIX + address, address, lease=lease)
        await asyncio.Event().wait()


async def discover(client: aetcd.Client) -> None:
    """Prints the addresses, and waits for their next change."""
    instances = await client.get_prefix(PREFIX)
    print("instances:", *(kv.value.decode() for kv in instances))
    await common.wait_for_change(client, PREFIX, instances)


async def main(address: bytes) -> None:
    async with common.connect() as client, asyncio.TaskGroup() as tasks:
        tasks.create_task(common.repeat(lambda: register(client, address)))
        tasks.create_task(common.repeat(lambda: discover(client)))


if len(sys.argv) != 2:
    sys.exit("usage: registry.py ADDRESS")
asyncio.run(main(sys.argv[1].encode()))
