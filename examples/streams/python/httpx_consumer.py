"""Follows the children of a znode with httpx-sse. The argument is the URL of the watch."""

import sys
import time

import httpx  # type: ignore[import-not-found]
from children import Children
from httpx_sse import connect_sse  # type: ignore[import-not-found]


def follow(url: str) -> None:
    children = Children()

    # The default of 5 s is shorter than the interval between two keep-alives.
    with httpx.Client(timeout=30) as client:
        # The library never reconnects.
        while True:
            try:
                with connect_sse(client, "GET", url, headers={"Last-Event-ID": children.last_id}) as source:
                    source.response.raise_for_status()
                    for event in source.iter_sse():
                        children.apply(event.event, event.data, event.id)
            except httpx.HTTPError as error:
                print(f"reconnecting after: {error!r}", file=sys.stderr)
            time.sleep(1)


if __name__ == "__main__":
    follow(sys.argv[1])
