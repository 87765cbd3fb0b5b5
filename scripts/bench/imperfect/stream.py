"""A subscriber that keeps an HTTP event stream open."""

import contextlib
import http.client
import itertools
import threading
import time

from partial_network.clients import RETRY_DELAY_S
from partial_network.network import host
from partial_network.systems import Roost

from .zookeeper import CONFIG_PATH

# By default, a node sends a keep-alive every 10 s.
SILENCE_S_MAX = 15


class Subscriber:
    """Watches a znode in a thread, and moves to the next of `nodes` whenever the stream ends."""

    def __init__(self, nodes: list[int]) -> None:
        self.nodes = nodes
        self.is_subscribed = False
        self.disconnects = 0
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        for node in itertools.cycle(self.nodes):
            connection = http.client.HTTPConnection(host(node), Roost.HTTP_PORT, timeout=SILENCE_S_MAX)
            with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
                connection.request("GET", f"/v1/watch?watch=data:{CONFIG_PATH}")
                response = connection.getresponse()
                self.is_subscribed = response.status == 200
                while response.readline():
                    pass

            if self.is_subscribed:
                self.disconnects += 1
                self.is_subscribed = False
            time.sleep(RETRY_DELAY_S)
