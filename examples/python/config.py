"""Prints the configuration below config/ whenever it changes."""

import asyncio

import aetcd

import common


def show(config: dict[bytes, bytes]) -> None:
    print("configuration:", *(f"{key.decode()}={value.decode()}" for key, value in sorted(config.items())))


async def follow(client: aetcd.Client) -> None:
    """Reads all keys, and applies their changes until the watch fails. aetcd does not resume a watch."""
    present = await client.get_prefix(b"config/")
    config = {kv.key: kv.value for kv in present}
    show(config)

    # The watch begins right after the revision of the read, so it misses no change.
    async for event in await client.watch_prefix(b"config/", start_revision=present.header.revision + 1):
        if event.kind == aetcd.EventKind.DELETE:
            del config[event.kv.key]
        else:
            config[event.kv.key] = event.kv.value
        show(config)


async def main() -> None:
    async with common.connect() as client:
        await common.repeat(lambda: follow(client))


asyncio.run(main())
