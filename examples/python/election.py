"""Campaigns in the election elections/scheduler under the name in its argument, and prints each leader."""

import asyncio
import sys

import aetcd

import common

ELECTION = b"elections/scheduler"


async def lead(client: aetcd.Client, name: str) -> None:
    async with common.session(client, ttl=10) as lease:
        await common.wait_for_turn(client, ELECTION, lease, name.encode())
        print("started to lead")
        try:
            # Do the leader's work here, and fence its writes as for a lock. A lost lease cancels this wait.
            await asyncio.Event().wait()
        finally:
            print("stopped leading")


async def observe(client: aetcd.Client) -> None:
    printed_revision = None
    while True:
        queue = await client.get_prefix(ELECTION + b"/", sort_order="ascend", sort_target="create")
        if queue and queue[0].mod_revision != printed_revision:
            printed_revision = queue[0].mod_revision
            print("the leader is", queue[0].value.decode())
        await common.wait_for_change(client, ELECTION + b"/", queue)


async def main(name: str) -> None:
    async with common.connect() as client, asyncio.TaskGroup() as tasks:
        tasks.create_task(common.repeat(lambda: lead(client, name)))
        tasks.create_task(common.repeat(lambda: observe(client)))


if len(sys.argv) != 2:
    sys.exit("usage: election.py NAME")
asyncio.run(main(sys.argv[1]))
