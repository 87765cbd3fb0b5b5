"""Writes through the Python library for the chaos suite. chaos/writers.py describes its input and output."""

import asyncio
import json
import os
import sys
from typing import Any

import roost


async def write(client: roost.Client, command: dict[str, Any]) -> None:
    data = [] if command["op"] == "delete" else [command["data"]]
    call = getattr(client, f"{command['op']}_async")(command["path"], *data)

    try:
        await asyncio.wait_for(call, command["cancel_ms"] / 1000)
        outcome = "acknowledged"
    except TimeoutError:
        outcome = "cancelled"
    except roost.Unavailable:
        outcome = "unknown"
    except roost.RoostError as error:
        outcome = repr(error)
    print(command["writer"], outcome, flush=True)


async def main() -> None:
    clients: dict[str, roost.Client] = {}

    async with asyncio.TaskGroup() as tasks:
        while line := await asyncio.to_thread(sys.stdin.readline):
            command = json.loads(line)
            if command["writer"] not in clients:
                clients[command["writer"]] = roost.Client(
                    command["endpoints"],
                    auth=os.environ["ROOST_AUTH"],
                    ca=os.environ["ROOST_CA"],
                    timeout=command["timeout_ms"] / 1000,
                )
            tasks.create_task(write(clients[command["writer"]], command))


asyncio.run(main())
