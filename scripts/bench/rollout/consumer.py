"""Calls a service without retries, and prints one line for each call: `consumer.py SERVICE INTERVAL_MS`."""

import sys
import time
import urllib.request

import roost  # type: ignore[import-not-found, unused-ignore]

CALL_TIMEOUT_S = 10


def get(provider: object) -> str:
    request = urllib.request.Request(f"http://{provider}/", headers={"User-Agent": "Python"})
    with urllib.request.urlopen(request, timeout=CALL_TIMEOUT_S) as response:
        return str(response.read().decode())


def main(service: str, interval_ms: str) -> None:
    while True:
        try:
            outcome = roost.service(service).request(get, attempts=1)
        except (OSError, roost.NoProvider, roost.RoostError) as error:
            outcome = repr(error)

        print(f"consumer: {outcome}", flush=True)
        time.sleep(int(interval_ms) / 1000)


if __name__ == "__main__":
    main(*sys.argv[1:])
