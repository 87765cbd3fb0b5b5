"""A page in Chromium or Firefox that uses the HTTP API with plain `fetch` and `EventSource`."""

import http.client
import json
import os
import pathlib
import signal
import subprocess
import unittest
from typing import Any

import requests
from dev_cluster import DevCluster
from firefox import Firefox
from suite import PATIENCE_S, main, wait_for

PAGE_PROGRAM = pathlib.Path(os.environ["work"]) / "node/page.mjs"
FOLDER = "/services/web/providers"
INSTANCE = json.dumps({"host": "192.0.2.1", "port": 80})

# The streams that send a snapshot of FOLDER, and then only its changes.
ZNODE_STREAMS = [
    f"/v1/children{FOLDER}?watch=true",
    f"/v1/watch?watch=subtree:{FOLDER}",
    "/v1/services/web/subscribe",
]
LIST_STREAM = "/v1/services/web?watch=true"
OTHER_STREAMS = [
    f"/v1/znodes{FOLDER}?watch=true",
    "/v1/version/watch",
    "/v1/key?store=consul&key=color&watch=true",
    "/v1/locks/lock?watch=true",
]
ALL_STREAMS = [*ZNODE_STREAMS, LIST_STREAM, *OTHER_STREAMS]

# Records the events of a stream. An `error` also occurs whenever the browser has to reconnect.
LISTEN = """(stream, origin) => {
  const events = ((window.events ??= {})[stream] = []);
  const source = new EventSource(origin + stream);
  for (const name of ['snapshot', 'change', 'reset', 'message', 'version', 'stale', 'current', 'error']) {
    source.addEventListener(name, ({ data, lastEventId: id }) => {
      events.push({ name, id, data: data && JSON.parse(data) });
    });
  }
}"""
FETCH = """async (url, options) => {
  const response = await fetch(url, options);
  return { status: response.status, headers: Object.fromEntries(response.headers), text: await response.text() };
}"""
# Reads a stream with the same headers as `EventSource`, and returns all IDs that arrive with its first bookmark.
FETCH_IDS = """async (url) => {
  const response = await fetch(url, { cache: 'no-store', headers: { Accept: 'text/event-stream' } });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = '';
  while (!/event: bookmark\\n.*\\n\\n/s.test(text)) text += (await reader.read()).value;
  await reader.cancel();
  return [...text.matchAll(/^id: (.*)$/gm)].map(([, id]) => ({ id, number: String(Number(id)) }));
}"""


class Page:
    """A page in Chromium that was loaded from the node at `url`."""

    def __init__(self, url: str) -> None:
        self.url = url
        command = ["node", PAGE_PROGRAM, f"{url}/healthz"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def close(self) -> None:
        self.process.communicate(timeout=PATIENCE_S)

    def send(self, **command: object) -> Any:
        print(json.dumps(command), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def call(self, function: str, *arguments: object) -> Any:
        return self.send(evaluate=f"({function})(...{json.dumps(arguments)})")

    def fetch(self, path: str, **options: object) -> dict[str, Any]:
        return self.call(FETCH, path, options)

    def listen(self, streams: list[str]) -> None:
        """Opens the streams, and waits until each has sent a state."""
        # Every second stream is cross-origin, which also stays within the limit of six connections to a host.
        origins = [self.url, self.url.replace("127.0.0.1", "localhost")]
        for index, stream in enumerate(streams):
            self.call(LISTEN, stream, origins[index % 2])
            self.wait_for_event(stream, "snapshot", "message", "version")

    def events(self, stream: str, *names: str) -> list[dict[str, Any]]:
        return [event for event in self.call("(stream) => events[stream]", stream) if event["name"] in names]

    def names(self, stream: str, *names: str) -> list[str]:
        return [event["name"] for event in self.events(stream, *names)]

    def wait_for_event(self, stream: str, *names: str) -> None:
        wait_for(lambda: self.events(stream, *names), f"{' or '.join(names)} on {stream}")

    def children(self, stream: str) -> set[str]:
        """Returns the names of the children of FOLDER, as the page knows them from a stream."""
        paths = set()
        for event in self.events(stream, "snapshot", "change", "message"):
            data = event["data"]
            if event["name"] == "message":
                paths = {provider["path"] for provider in data["providers"]}
            elif event["name"] == "snapshot":
                paths = {znode["path"] for znode in data["watches"][0]["znodes"]}
            else:
                paths |= {change["path"] for change in data["changes"] if change["kind"] == "created"}
                paths -= {change["path"] for change in data["changes"] if change["kind"] == "deleted"}
        return {path.removeprefix(f"{FOLDER}/") for path in paths - {FOLDER}}

    def wait_for_child(self, stream: str, name: str) -> None:
        wait_for(lambda: name in self.children(stream), f"{name} on {stream}")


class FirefoxPage(Page):
    """A page in Firefox that uses the node at `url` from another origin."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.browser = Firefox()
        try:
            self.browser.wait_for_page()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self.browser.close()

    def send(self, evaluate: str = "", offline: bool = False) -> Any:
        return self.browser.evaluate(evaluate) if evaluate else self.browser.set_asleep(offline)


class BrowserTest(unittest.TestCase):
    def start(self, nodes: int, kind: type[Page] = Page) -> Page:
        self.cluster = DevCluster(nodes, "--strict")
        self.addCleanup(self.cluster.stop)
        self.url = f"http://127.0.0.1:{self.cluster.ports.base}"
        page = kind(self.url)
        self.addCleanup(page.close)
        return page

    def create(self, path: str, data: str = INSTANCE) -> int:
        """Creates a znode, and returns its zxid."""
        response = requests.post(f"{self.url}/v1/znodes{path}?parents=true", data=data, timeout=PATIENCE_S)
        response.raise_for_status()
        return response.json()["zxid"]

    def test_no_cache_answers_for_the_api(self) -> None:
        page = self.start(1)
        self.create("/parent", "hello")
        for count in range(1, 6):
            self.create(f"/parent/{count}")
            znode = json.loads(page.fetch("/v1/znodes/parent")["text"])
            self.assertEqual(znode["stat"]["num_children"], count)

        raw = page.fetch("/v1/znodes/parent", headers={"Accept": "application/octet-stream"})
        self.assertEqual(raw["text"], "hello")

        # A browser treats a page's requests like this after the user has navigated back.
        for name in ("a", "b"):
            self.create(f"{FOLDER}/{name}")
            for path in ("/v1/services/web", f"/v1/children{FOLDER}"):
                self.assertIn(f'"{name}"', page.fetch(path, cache="force-cache")["text"])

    def test_a_page_can_read_at_any_id_of_a_stream(self) -> None:
        page = self.start(1)
        zxid = self.create(f"{FOLDER}/a")

        ids = page.call(FETCH_IDS, ZNODE_STREAMS[0])
        numbers = [int(each["number"]) for each in ids]
        self.assertEqual(numbers, [numbers[0]] * 2)

        # The leader's own writes can follow that of the test.
        self.assertIn(numbers[0], range(zxid, self.create("/later")))
        for each in ids:
            self.assertEqual(page.fetch(f"/v1/services/web?min_zxid={each['id']}")["status"], 200)

    def test_explicit_conditions_keep_their_meaning(self) -> None:
        page = self.start(1)
        self.create("/color", "red")
        url = "/v1/znodes/color"
        headers = page.fetch(url)["headers"]
        tags = [headers["etag"], headers["roost-etag"]]

        for tag in tags:
            self.assertEqual(page.fetch(url, headers={"If-None-Match": tag})["status"], 304)
        self.assertEqual(page.fetch(url, method="PUT", body="blue", headers={"If-Match": tags[1]})["status"], 200)
        for tag in tags:
            self.assertEqual(page.fetch(url, headers={"If-None-Match": tag})["status"], 200)
            self.assertEqual(page.fetch(url, method="PUT", body="green", headers={"If-Match": tag})["status"], 412)

    def test_every_stream_is_current_again_after_the_quorum_returns(self) -> None:
        page = self.start(3)
        self.create(f"{FOLDER}/before")
        page.listen(ALL_STREAMS)

        others = [self.cluster.pid(node) for node in (1, 2)]
        try:
            for pid in others:
                os.kill(pid, signal.SIGSTOP)
            for stream in ALL_STREAMS:
                page.wait_for_event(stream, "stale")
                page.wait_for_event(stream, "error")
        finally:
            for pid in others:
                os.kill(pid, signal.SIGCONT)

        for stream in ALL_STREAMS:
            wait_for(lambda s=stream: page.names(s, "stale", "current")[-1] == "current", f"current on {stream}")

        # The streams have resumed where they were, and the page sees zxids as the IDs of their events.
        self.create(f"{FOLDER}/after")
        for stream in ZNODE_STREAMS:
            page.wait_for_child(stream, "after")
            self.assertEqual(page.names(stream, "snapshot", "reset", "change"), ["snapshot", "change"], stream)
            for event in page.events(stream, "snapshot", "change"):
                self.assertEqual(event["id"], str(event["data"]["zxid"]), stream)
            for event in page.events(stream, "stale", "current"):
                self.assertRegex(event["id"], r"^[1-9]\d{0,3}$", stream)

    def test_a_stream_outlasts_a_block_of_its_address(self) -> None:
        page = self.start(1)
        self.create(f"{FOLDER}/a")
        block = {"client": "127.0.0.1"}
        origins = {ZNODE_STREAMS[0]: self.url, LIST_STREAM: self.url.replace("127.0.0.1", "localhost")}
        self.assertEqual(page.fetch("/v1/znodes/services")["status"], 200)

        # Operators cannot block their own address.
        operator = http.client.HTTPConnection(
            "127.0.0.1", self.cluster.ports.base, timeout=PATIENCE_S, source_address=("127.0.0.2", 0)
        )
        self.addCleanup(operator.close)
        operator.request("POST", "/v1/access/blocks", json.dumps(block))
        self.assertEqual(operator.getresponse().status, 200)

        for stream, origin in origins.items():
            page.call(LISTEN, stream, origin)
            page.wait_for_event(stream, "error")
            self.assertEqual(page.children(stream), set(), stream)

        requests.delete(f"{self.url}/v1/access/blocks", params=block, timeout=PATIENCE_S).raise_for_status()
        for stream in origins:
            page.wait_for_child(stream, "a")

    def test_a_page_that_sleeps_through_a_rebuild_gets_the_new_state(self) -> None:
        self.sleep_through_a_rebuild(self.start(1))

    def test_firefox_gets_the_new_state_after_a_rebuild_too(self) -> None:
        self.sleep_through_a_rebuild(self.start(1, FirefoxPage))

    def sleep_through_a_rebuild(self, page: Page) -> None:
        streams = [*ZNODE_STREAMS, LIST_STREAM]
        self.create(f"{FOLDER}/old-0")
        page.listen(streams)
        for index in range(1, 5):
            old_zxid = self.create(f"{FOLDER}/old-{index}")
        for stream in streams:
            page.wait_for_child(stream, "old-4")

        # The new cluster passes the page's zxid, and still has the changes after it.
        page.send(offline=True)
        self.cluster.rebuild()
        for index in range(2 * old_zxid):
            self.create(f"/other/{index}")
        self.create(f"{FOLDER}/new")
        page.send(offline=False)

        for stream in streams:
            page.wait_for_child(stream, "new")
            self.assertEqual(page.children(stream), {"new"}, stream)
        for stream in ZNODE_STREAMS:
            self.assertEqual(page.names(stream, "snapshot", "reset"), ["snapshot", "reset", "snapshot"], stream)


if __name__ == "__main__":
    main()
