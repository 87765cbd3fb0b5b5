"""An application for balancers.py. It runs the commands on its input, and reports on its output.

It is the counterpart of ../node/balanced-client.mjs.
"""

import sys
import threading
import time

import roost

service, port, lock_path, ttl_s = sys.argv[1:]
registration = roost.register(service, port=int(port), ttl=float(ttl_s))
lock = roost.lock(lock_path, ttl=float(ttl_s))


def report(line):
    print(f"{line}\n", end="", flush=True)


def acquire():
    lock.acquire()
    report("holding")


def release():
    lock.check()
    lock.release()


def subscribe():
    subscription = roost.service(service)
    subscription.providers(timeout=30)
    while True:
        for instance in subscription.providers():
            report(f"{'stale' if subscription.stale else 'current'} {instance}")
        time.sleep(0.5)


def use_tree():
    with roost.Client().session(ttl=float(ttl_s)) as session:
        session.create(f"/members/{service}/m-", "", ephemeral=True, sequential=True, parents=True)
        for change in roost.follow_children(f"/services/{service}/providers"):
            report(f"{change.kind} {change.znode.path}")


COMMANDS = {
    "register": registration.start,
    "drain": lambda: registration.drain(grace=0),
    "close": registration.close,
    "acquire": acquire,
    "release": release,
    "subscribe": subscribe,
    "tree": use_tree,
}


def run(command):
    COMMANDS[command]()
    report(f"done: {command}")


for line in sys.stdin:
    threading.Thread(target=run, args=[line.strip()], daemon=True).start()
