"""The restart of a cluster as INSTALL.md sets it up, with a user for each of many services.

The providers behave like the libraries up to 0.10.0, which is the hardest case for the nodes: after
any failure they register again, and that needs a login.
"""

import asyncio
import asyncio.sslproto
import base64
import contextlib
import json
import random
import resource
import ssl
import time
import uuid
from collections.abc import AsyncIterator

import prepared
from partial_network import network
from partial_network.trial import TrialError

from . import rows
from .cluster import REQUEST_TIMEOUT_S, Setup
from .load import is_optimized
from .rows import NEVER, Row

SERVICES_OPTIMIZED = 500
SERVICES_UNOPTIMIZED = 100
PROVIDERS_PER_SERVICE = 3
# The providers start in waves, so that only the restart overloads the nodes. This divides their number.
WAVE_PROVIDERS = 60
SESSION_S = 15
# The longest time in which providers have to register.
PATIENCE_S = 90

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Provider:
    def __init__(self, number: int, login: str, port: int, tls: ssl.SSLContext) -> None:
        self.number = number
        self.login = login
        self.port = port
        self.tls = tls
        self.key = uuid.uuid4().hex
        self.token = ""
        self.registered = asyncio.Event()

    async def run(self, host: str) -> None:
        chance = random.Random(self.number)
        while True:
            with contextlib.suppress(OSError, EOFError):
                await self.register(host)
                await self.send_heartbeats(host)

            await asyncio.sleep(chance.uniform(0.5, 2))
            host = chance.choice(prepared.HOSTS)

    @contextlib.asynccontextmanager
    async def connect(self, host: str) -> AsyncIterator[Connection]:
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, self.port, ssl=self.tls)
        with contextlib.closing(writer):
            yield reader, writer

    async def request(self, connection: Connection, target: str, header: str, until: bytes) -> None:
        """Sends a request, and reads its response up to `until`. Raises OSError if it fails."""
        reader, writer = connection
        authorization = f"Authorization: Basic {base64.b64encode(self.login.encode()).decode()}"
        writer.write(f"{target} HTTP/1.1\r\nHost: localhost\r\n{authorization}\r\n{header}\r\n\r\n".encode())

        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            head = await reader.readuntil(b"\r\n\r\n")
            if b"HTTP/1.1 200" not in head:
                raise ConnectionError(head)
            await reader.readuntil(until)

    async def register(self, host: str) -> None:
        service = self.login.partition(":")[0]
        target = f"POST /v1/services/{service}/live?port={self.number}&timeout_ms={SESSION_S * 1000}"
        async with self.connect(host) as connection:
            await self.request(connection, target, f"Idempotency-Key: {self.key}", b"event: registered\ndata: ")
            self.token = json.loads(await connection[0].readuntil(b"\n"))["token"]
        self.registered.set()

    async def send_heartbeats(self, host: str) -> None:
        target = f"PUT /v1/sessions/{self.token.partition('.')[0]}"
        async with self.connect(host) as connection:
            while True:
                await self.request(connection, target, f"Roost-Session: {self.token}", b"}")
                await asyncio.sleep(SESSION_S / 4)


async def time_until_registered(providers: list[Provider]) -> float:
    start = time.monotonic()
    for provider in providers:
        provider.registered.clear()

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(PATIENCE_S):
            for provider in providers:
                await provider.registered.wait()
        return time.monotonic() - start
    return NEVER


async def record_pauses(pauses_s: list[float]) -> None:
    """The providers share one thread. If the machine starves it, the nodes are right to expire them."""
    while True:
        due = time.monotonic() + 0.1
        await asyncio.sleep(0.1)
        pauses_s.append(time.monotonic() - due)


async def restart_under_providers(cluster: prepared.PreparedCluster, logins: list[str]) -> list[Row]:
    # Some systems configure OpenSSL to prefer P-384. At 6 ms per handshake, the providers' one thread
    # would then need longer to reconnect than their sessions last.
    tls = ssl.create_default_context(cafile=cluster.env["ROOST_CA"])
    tls.set_ecdh_curve("X25519")

    providers: list[Provider] = []
    tasks = []
    for index, login in enumerate(logins):
        # The providers of a service start on one node, which saves slow hashes during the setup.
        host = prepared.HOSTS[index % len(prepared.HOSTS)]
        for _ in range(PROVIDERS_PER_SERVICE):
            providers.append(Provider(len(providers) + 1, login, cluster.ports["8081"], tls))
            tasks.append(asyncio.create_task(providers[-1].run(host)))

        is_wave_complete = len(providers) % WAVE_PROVIDERS == 0
        if is_wave_complete and await time_until_registered(providers[-WAVE_PROVIDERS:]) == NEVER:
            raise TrialError("the providers have not registered before the restart")

    tokens = {provider.token for provider in providers}
    cluster.restart()

    pauses_s = [0.0]
    tasks.append(asyncio.create_task(record_pauses(pauses_s)))
    seconds = await time_until_registered(providers)
    for task in tasks:
        task.cancel()

    kept = sum(provider.registered.is_set() and provider.token in tokens for provider in providers)
    lost = len(providers) - kept
    return [
        rows.duration(f"All {len(providers):,} providers are back", seconds, is_required=True),
        Row("Sessions lost", lost, f"{lost} of {len(providers)}", has_failed=lost > 0),
        rows.remark("Longest pause of the providers themselves", f"{max(pauses_s):.1f} s"),
    ]


def restart(setup: Setup, *, are_passwords_chosen: bool) -> list[Row]:
    # The nodes listen on the loopback interface, and need no other namespaces.
    network.create([])
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    # By default, asyncio clears 256 KiB for every TLS connection.
    asyncio.sslproto.SSLProtocol.max_size = 4096

    count = SERVICES_OPTIMIZED if is_optimized(setup.binary) else SERVICES_UNOPTIMIZED
    with prepared.start(setup.binary, network.SCRATCH) as cluster:
        services = [f"service{number}" for number in range(count)]
        logins = cluster.add_owners(services, "a chosen password" if are_passwords_chosen else None)
        return asyncio.run(restart_under_providers(cluster, logins))
