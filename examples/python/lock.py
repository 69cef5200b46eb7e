"""Increments the key counter under a lock, again and again."""

import asyncio

import aetcd

import common


async def increment(client: aetcd.Client) -> None:
    # The end of the session revokes the lease, which releases the lock.
    async with common.session(client, ttl=10) as lease:
        lock = await common.wait_for_turn(client, b"locks/counter", lease)
        print("locked with fencing token", lock.header.revision)

        old = await client.get(b"counter")
        count = int(old.value) + 1 if old else 1
        # This stands for work, during which the lock may be lost.
        await asyncio.sleep(1)

        is_held = client.transactions.create(lock.key) == lock.create_revision
        put = client.transactions.put(b"counter", b"%d" % count)
        succeeded, _ = await client.transaction(compare=[is_held], success=[put], failure=[])
        print(f"wrote {count}" if succeeded else "lost the lock, and wrote nothing")


async def main() -> None:
    async with common.connect() as client:
        await common.repeat(lambda: increment(client))


asyncio.run(main())
