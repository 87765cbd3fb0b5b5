"""A web application for gunicorn's gevent and eventlet workers. A request runs the check that its path names."""

import concurrent.futures
import threading
import time
import traceback
import uuid

import roost

PATIENCE_S = 30
SUBSCRIPTIONS = 60

# With `--preload`, the worker inherits this subscription.
inherited = roost.service("inherited")
inherited.providers(PATIENCE_S)


def concurrently(function, count):
    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        return list(pool.map(function, range(count)))


def lookups():
    concurrently(lambda _: inherited.providers(PATIENCE_S), 5)
    readers = [thread for thread in threading.enumerate() if thread.name.startswith("roost /v1/watch")]
    assert len(readers) == 1, readers

    for _ in range(3):
        name = uuid.uuid4().hex
        with roost.register(name, port=9001).start(PATIENCE_S):
            assert roost.service(name).pick(PATIENCE_S).port == 9001


def subscriptions():
    client = roost.Client(timeout=PATIENCE_S)
    root = client.create(f"/{uuid.uuid4().hex}")

    def follow(number):
        time.sleep(number * 0.005)
        value = client.follow(f"{root}/{number}")
        assert value.get(PATIENCE_S) is None
        return value

    # As on a busy core, the other greenlets get a lot done before the one that starts a thread continues.
    def start_slowly(thread):
        start(thread)
        if thread.name.startswith("roost watch"):
            time.sleep(0.3)

    start, threading.Thread.start = threading.Thread.start, start_slowly
    values = concurrently(follow, SUBSCRIPTIONS)
    threading.Thread.start = start

    client.multi([{"op": "create", "path": f"{root}/{number}", "data": "new"} for number in range(SUBSCRIPTIONS)])
    deadline = time.monotonic() + PATIENCE_S
    while frozen := sum(value.get() != "new" for value in values):
        assert time.monotonic() < deadline, f"{frozen} subscriptions are frozen"
        time.sleep(0.01)
    client.close()


def app(environ, start_response):
    start_response("200 OK", [])
    try:
        {"/lookups": lookups, "/subscriptions": subscriptions}[environ["PATH_INFO"]]()
    except Exception:  # noqa: BLE001 (the test reports it)
        return [traceback.format_exc().encode()]
    return [b"ok"]
