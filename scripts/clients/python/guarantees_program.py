"""An application that the suite `guarantees` stops or kills.

    guarantees_program.py zookeeper ADDRESSES SERVICE with-locks|without-locks
    guarantees_program.py etcd ADDRESS KEY

It prints `ready` when it has registered. The etcd provider also prints `probed` when roost has
connected to its port.
"""

import json
import socket
import sys
import threading

import pyetcd
from kazoo.client import KazooClient

SESSIONS = 10
# Longer than any test waits, so that only the death of the process can remove the instance.
LONG_TTL_S = 300


def run_zookeeper_sessions(addresses, service, variant):
    for number in range(SESSIONS):
        client = KazooClient(addresses, timeout=4)
        client.start()

        instance = {"name": service, "id": f"i{number}", "address": "192.0.2.1", "port": 8000 + number}
        data = json.dumps(instance).encode()
        client.create(f"/services/{service}/i{number}", data, ephemeral=True, makepath=True)
        if variant == "with-locks":
            client.Lock(f"/{service}/lock-{number}", "http://192.0.2.1:80").acquire()

    print("ready", flush=True)
    threading.Event().wait()


def run_etcd_provider(address, key):
    listener = socket.create_server(("127.0.0.1", 0))
    host, port = address.split(":")
    client = pyetcd.client(host=host, port=int(port))

    lease = client.lease(LONG_TTL_S)
    client.put(key, f"127.0.0.1:{listener.getsockname()[1]}", lease=lease)
    list(lease.refresh())
    print("ready", flush=True)

    while True:
        listener.accept()[0].close()
        print("probed", flush=True)


if __name__ == "__main__":
    {"zookeeper": run_zookeeper_sessions, "etcd": run_etcd_provider}[sys.argv[1]](*sys.argv[2:])
