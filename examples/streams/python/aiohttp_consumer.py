"""Follows the children of a znode with aiohttp-sse-client. The argument is the URL of the watch."""

import asyncio
import sys

import aiohttp  # type: ignore[import-not-found]
from aiohttp_sse_client.client import EventSource  # type: ignore[import-not-found]
from children import Children


def leave_stream() -> None:
    """Replaces the library's own retries, which wait twice as long each time, and stop after a 503."""
    raise ConnectionError("the stream has ended")


async def follow(url: str) -> None:
    children = Children()

    # By default, a request ends after five minutes. A snapshot is a single line, which has to fit into the buffer.
    timeout = aiohttp.ClientTimeout(total=None, sock_connect=5, sock_read=30)
    async with aiohttp.ClientSession(timeout=timeout, read_bufsize=32 << 20) as session:
        while True:
            headers = {"Last-Event-ID": children.last_id}
            try:
                async with EventSource(url, session=session, headers=headers, on_error=leave_stream) as source:
                    async for event in source:
                        children.apply(event.type, event.data, event.last_event_id)
            except (aiohttp.ClientError, OSError) as error:
                print(f"reconnecting after: {error!r}", file=sys.stderr)
            await asyncio.sleep(1)


if __name__ == "__main__":
    asyncio.run(follow(sys.argv[1]))
