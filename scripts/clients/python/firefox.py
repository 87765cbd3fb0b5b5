"""Runs JavaScript in the system's own Firefox. The page asks for its commands, so this needs no driver."""

import http.server
import json
import os
import pathlib
import queue
import signal
import subprocess
import tempfile
import threading
from typing import Any

from suite import PATIENCE_S

PAGE = b"""<!doctype html><script type="module">
for (let result = null; ; ) {
  const response = await fetch('/', { method: 'POST', body: JSON.stringify(result) });
  result = (await eval(await response.text())) ?? null;
}
</script>"""
# Without name lookups, the browser cannot call home.
PREFERENCES = 'user_pref("network.dns.disabled", true);\n'


class Firefox:
    """A browser with one page from the local machine. Set FIREFOX to the path of a binary to use another one."""

    def __init__(self) -> None:
        commands = self.commands = queue.SimpleQueue()
        results = self.results = queue.SimpleQueue()

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.respond(PAGE)

            def do_POST(self) -> None:
                results.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                if (command := commands.get()) is not None:
                    self.respond(command.encode())

            def respond(self, body: bytes) -> None:
                self.send_response(200)
                self.send_header("Content-Type", "text/html")
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: object) -> None:
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

        self.profile = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        (pathlib.Path(self.profile.name) / "user.js").write_text(PREFERENCES)
        url = f"http://127.0.0.1:{self.server.server_port}/"
        self.process = subprocess.Popen(
            [os.environ.get("FIREFOX", "firefox-esr"), "--headless", "--no-remote", "--profile", self.profile.name, url],
            env={**os.environ, "HOME": self.profile.name},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

    def wait_for_page(self) -> None:
        # A first start on a busy machine takes much longer than anything else in the suites.
        self.results.get(timeout=4 * PATIENCE_S)

    def evaluate(self, expression: str) -> Any:
        self.commands.put(expression)
        return self.results.get(timeout=PATIENCE_S)

    def set_asleep(self, is_asleep: bool) -> None:
        os.killpg(self.process.pid, signal.SIGSTOP if is_asleep else signal.SIGCONT)

    def close(self) -> None:
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait(PATIENCE_S)
        self.commands.put(None)
        self.server.shutdown()
        self.server.server_close()
        self.profile.cleanup()
