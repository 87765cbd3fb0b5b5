"""The Python scenarios of calls.py. The arguments are a scenario, an endpoint, and usually a fresh path."""

import asyncio
import sys
import time
import unittest

import roost

scenario, endpoint, path = sys.argv[1:]
client = roost.Client(endpoint, timeout=600)
check = unittest.TestCase()


def start_writes(writer, count):
    return [asyncio.create_task(writer.set_async(f"/{index}", "")) for index in range(count)]


async def cancel_on_request(tasks):
    await asyncio.to_thread(input)
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


async def expire():
    tasks = start_writes(roost.Client(endpoint, timeout=0.5), 320)
    await asyncio.sleep(0)
    time.sleep(0.6)  # noqa: ASYNC251 (no further call may start before all deadlines have passed)
    input("expired\n")

    for outcome in (await asyncio.gather(*tasks, return_exceptions=True))[32:]:
        check.assertIsInstance(outcome, roost.Unavailable)


async def batch():
    await asyncio.gather(*start_writes(roost.Client(endpoint, timeout=4), 320))


async def cancel():
    await cancel_on_request(start_writes(client, 60))


async def abandon():
    await cancel_on_request(start_writes(roost.Client(endpoint, ca=path, timeout=600), 1))


async def write():
    client.set("/first", "")
    try:
        client.set("/second", bytes(int(sys.argv[-1])))
        print("applied")
    except roost.Unavailable as error:
        check.assertIn("may have been applied", str(error))
        print("unknown")


async def drain():
    client.register(path[1:], port=9001).start(30).drain(grace=0)


async def close():
    client.session().open().close()
    input("closed\n")


async def fence():
    folder = f"{path}-a b&+:é"
    with client.lock(folder, ttl=600) as lock:
        lock.create(f"{path}/a", parents=True)
        lock.multi([{"op": "create", "path": f"{path}/b"}])
        lock.delete(f"{path}/a")
        check.assertEqual(await lock.set_async(path, "kept"), 1)
        check.assertRaises(roost.BadVersion, lock.set, path, "", version=0)
        check.assertEqual((lock.children(path), lock.get(path).text), (["b"], "kept"))

    with check.assertRaisesRegex(roost.LockLost, "was not applied"):
        lock.set(path, "")
    check.assertRaises(roost.LockLost, lock.get, path)

    for late_write in (
        lambda: lock.create(f"{path}/c/d", parents=True),
        lambda: lock.set(path, ""),
        lambda: lock.delete(f"{path}/b"),
        lambda: lock.multi([{"op": "set", "path": path}]),
    ):
        with lock:
            client.delete(f"{folder}/{client.children(folder)[0]}")
            check.assertTrue(lock.held)
            check.assertRaises(roost.LockLost, late_write)
            check.assertFalse(lock.held)
    check.assertEqual((client.children(path), client.get(path).text), (["b"], "kept"))


async def interrupt():
    async with client.lock(f"{path}-lock", ttl=600) as lock:
        task = asyncio.create_task(lock.create_async(path))
        await asyncio.to_thread(input)

    with check.assertRaisesRegex(roost.LockLost, "may have been applied") as caught:
        await task
    check.assertTrue(caught.exception.outcome_unknown)


async def reacquire():
    with client.lock(f"{path}-lock") as lock:
        coroutine = lock.create_async(path)

    with lock:
        with check.assertRaises(roost.LockLost):
            await coroutine
        lock.create(path)


asyncio.run(globals()[scenario]())
