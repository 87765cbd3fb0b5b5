"""The programs at the beginning of docs/guides/REGISTER.md, as a reader pastes them. tests/blackbox/manual.rs compiles the one in Rust."""

import contextlib
import http.client
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import unittest

from suite import ADDRESSES, HTTP_ADDRESSES, PATIENCE_S, main, wait_for

HERE = pathlib.Path(__file__).parent
DOCS = HERE.parents[2] / "docs/guides"
PAGE = DOCS / "REGISTER.md"
PROGRAMS = dict(re.findall(r"^\*\*(\w+)\*\*.*?^```\w+\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE))
# Those of `roost dev`, which the page names.
PLACES = {f"127.0.0.1:{8081 + n}": HTTP_ADDRESSES[n % len(HTTP_ADDRESSES)] for n in range(3)}
PLACES["127.0.0.1:8091"] = ADDRESSES[0]


@contextlib.contextmanager
def source(name, suffix):
    """Yields a file with a program of the page, for the nodes of this test."""
    program = PROGRAMS[name]
    for place, present in PLACES.items():
        program = program.replace(place, present)
    with tempfile.NamedTemporaryFile("w", suffix=suffix) as file:
        file.write(program)
        file.flush()
        yield file.name


class Manual(unittest.TestCase):
    def shows(self, name, command, suffix, expected):
        """Runs the source of a program until it prints something."""
        with source(name, suffix) as file:
            self.prints(expected, *command, file)

    def prints(self, expected, *command, **environment):
        """Runs a program until it prints something."""
        with tempfile.TemporaryFile("w+") as output:
            running = subprocess.Popen(
                command, stdout=output, stderr=output, start_new_session=True, env={**os.environ, **environment}
            )

            def text():
                # The program shares the file's offset, so a seek would make it overwrite its own output.
                size = os.fstat(output.fileno()).st_size
                return os.pread(output.fileno(), size, 0).decode(errors="replace")

            try:
                wait_for(lambda: expected in text() or running.poll() is not None, f"{command[0]} prints {expected}")
                self.assertIn(expected, text())
            finally:
                # What a shell leaves in the background has the same group.
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(running.pid, signal.SIGKILL)
                running.wait(PATIENCE_S)
                # A killed program stays registered for a while, and the next one would wait for its end.
                subprocess.run(["roost", "deregister", "--ip", "127.0.0.1:9001"], capture_output=True, timeout=PATIENCE_S)

    def test_curator(self):
        java = ["java", "-XX:TieredStopAtLevel=1", "-cp", os.environ["ROOST_CLASS_PATH"]]
        self.shows("Java", java, ".java", "address='127.0.0.1', port=9001")

    def test_python(self):
        self.shows("Python", [sys.executable], ".py", "127.0.0.1:9001")

    def test_javascript(self):
        self.shows("JavaScript", ["node"], ".mjs", "127.0.0.1:9001")

    def test_shell(self):
        self.shows("Shell", ["bash"], ".sh", "127.0.0.1:9001")

    def test_kazoo(self):
        with registered("web", 9001):
            self.shows("kazoo", [sys.executable], ".py", "127.0.0.1 9001")

    def test_curl(self):
        self.shows("curl", ["bash"], ".sh", '"providers":[{"id":"127.0.0.1:9001"')

    def test_the_loop_of_curl_registers_again_after_a_block(self):
        loop = re.search(r"^ +key=.*?^ +done$", (DOCS / "HTTP.md").read_text(), re.DOTALL | re.MULTILINE)[0]
        places, count = re.subn(r"\{10[0-9.,]*\}:8081", "{" + ",".join(HTTP_ADDRESSES) + "}", loop)
        self.assertEqual(count, 1)
        program = places.replace("/web/", "/looped/")
        running = subprocess.Popen(["bash", "-c", program], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True)
        try:
            wait_for(lambda: is_listed("looped"), "the registration")
            block = ["deregister", "--instance", "127.0.0.1:9001", "--service", "looped", "--block", "2s"]
            subprocess.run(["roost", *block], check=True, stdout=subprocess.DEVNULL, timeout=PATIENCE_S)
            self.assertFalse(is_listed("looped"))
            wait_for(lambda: is_listed("looped"), "the end of the block")
        finally:
            os.killpg(running.pid, signal.SIGKILL)
            running.wait(PATIENCE_S)


@contextlib.contextmanager
def registered(service, port):
    """Keeps an instance registered."""
    command = ["roost", "run", "--service", service, "--addr", f"127.0.0.1:{port}", "--", "sleep", "600"]
    running = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        wait_for(lambda: is_listed(service), "the registration")
        yield
    finally:
        running.terminate()
        running.wait(PATIENCE_S)


def is_listed(service):
    connection = http.client.HTTPConnection(HTTP_ADDRESSES[0], timeout=PATIENCE_S)
    with contextlib.closing(connection):
        connection.request("GET", f"/v1/services/{service}")
        answer = connection.getresponse()
        return answer.status == 200 and bool(json.loads(answer.read())["providers"])


if __name__ == "__main__":
    main()
