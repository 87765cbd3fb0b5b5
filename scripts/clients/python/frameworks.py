"""Restarts web servers under load, as the manuals of the clients set them up, and counts the calls that fail: none may.

    frameworks.py [FRAMEWORK…]

Runs all frameworks without arguments."""

import contextlib
import http.client
import itertools
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import threading
import unittest

import roost

from dev_cluster import Ports
from suite import PATIENCE_S, main, wait_for

CLIENTS = pathlib.Path(__file__).parents[3] / "clients"
CALLERS = 4
# On a busy machine, a call can be on its way for longer than in production.
GRACE = {"start_with_server()": "start_with_server(grace=4)", "drain()": "drain({ grace: 4000 })"}

FLASK = """
import flask
app = flask.Flask(__name__)
app.get("/")(lambda: "hello")
open("ready", "w").close()
"""
DJANGO = """
import django.conf, django.core.wsgi, django.http, django.urls
django.conf.settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="of a test")
urlpatterns = [django.urls.path("", lambda request: django.http.HttpResponse("hello"))]
app = django.core.wsgi.get_wsgi_application()
"""
FASTAPI = """
app.get("/")(lambda: "hello")
"""
GUNICORN = [sys.executable, "-m", "gunicorn", "--workers=2", "--bind=127.0.0.1:PORT", "app:app"]
UVICORN = [sys.executable, "-m", "uvicorn", "--port=PORT", "--loop=asyncio", "app:app"]


def manual(client, begin):
    """Returns the program behind these words in the manual of a client."""
    page = (CLIENTS / client / "README.md").read_text()
    return re.search(rf"^\*\*{re.escape(begin)}\*\*.*?^```\w+\n(.*?)^```", page, re.DOTALL | re.MULTILINE)[1]


# The files of each program, and the command that runs it.
FRAMEWORKS = {
    "gunicorn-flask": ({"gunicorn.conf.py": ("python", "gunicorn"), "app.py": FLASK}, GUNICORN),
    "gunicorn-django": ({"gunicorn.conf.py": ("python", "gunicorn"), "app.py": DJANGO}, GUNICORN),
    "uvicorn-fastapi": ({"app.py": ("python", "uvicorn", FASTAPI)}, UVICORN),
    "gunicorn-gevent": ({"gunicorn.conf.py": ("python", "gunicorn"), "app.py": FLASK}, [*GUNICORN, "--worker-class=gevent"]),
    "uvicorn-uvloop": ({"app.py": ("python", "uvicorn", FASTAPI)}, [*UVICORN, "--loop=uvloop"]),
    "uvicorn-workers": ({"app.py": ("python", "uvicorn", FASTAPI)}, [*UVICORN, "--workers=2"]),
    "http-server": ({"app.py": ("python", "http.server")}, [sys.executable, "app.py"]),
    "node-http": ({"app.mjs": ("javascript", "http")}, ["node", "app.mjs"]),
    "express": ({"app.mjs": ("javascript", "express")}, ["node", "app.mjs"]),
}


# The system could give an ephemeral port to another connection while its server is down.
RESERVED = Ports()
PORTS = itertools.count(RESERVED.base)


class Program:
    """A web server in a directory of its own."""

    def __init__(self, framework, service, stack, *arguments):
        files, command = FRAMEWORKS[framework]
        self.port, self.service = next(PORTS), service
        # Programs for node find their packages above their directory.
        self.dir = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir=os.environ.get("ROOST_PROGRAMS"))))
        for name, text in files.items():
            if isinstance(text, tuple):
                text = manual(*text[:2]) + "".join(text[2:])
                for usual, patient in GRACE.items():
                    text = text.replace(usual, patient)
            text = text.replace('"web"', f'"{service}"').replace("8000", str(self.port))
            (self.dir / name).write_text(text)
        self.command = [part.replace("PORT", str(self.port)) for part in [*command, *arguments]]
        self.log = stack.enter_context(open(self.dir / "log", "w"))
        stack.callback(self.kill)
        self.start()

    def start(self):
        self.process = subprocess.Popen(self.command, cwd=self.dir, stdout=self.log, stderr=self.log, start_new_session=True)
        wait_for(self.is_listed, f"{self.service} at {self.port}: {self.text()}")

    def text(self):
        return (self.dir / "log").read_text()

    def is_listed(self):
        if self.process.poll() is not None:
            raise AssertionError(self.text())
        return any(one.port == self.port for one in roost.service(self.service).providers())

    def restart(self):
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"the server did not stop:\n{self.text()}") from None
        self.start()

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait(PATIENCE_S)


class Load:
    """Calls a service until the end of the block. `failed` has the errors of the calls."""

    def __init__(self, service):
        self.service, self.answered, self.failed, self.over = service, 0, [], threading.Event()
        self.callers = [threading.Thread(target=self.call) for _ in range(CALLERS)]

    def call(self):
        while not self.over.wait(0.005):
            provider = None
            try:
                provider = roost.service(self.service).pick()
                connection = http.client.HTTPConnection(provider.host, provider.port, timeout=PATIENCE_S)
                with contextlib.closing(connection):
                    connection.request("GET", "/")
                    if connection.getresponse().status != 200:
                        raise ConnectionError("no answer of the program")
                self.answered += 1
            except Exception as error:
                self.failed.append(f"{provider}: {error!r}")

    def __enter__(self):
        for caller in self.callers:
            caller.start()
        return self

    def __exit__(self, *_):
        self.over.set()
        for caller in self.callers:
            caller.join()
        print(f"{self.service}: {len(self.failed)} of {self.answered + len(self.failed)} calls failed")


class Frameworks(unittest.TestCase):
    def restarts(self, framework):
        with contextlib.ExitStack() as stack:
            programs = [Program(framework, f"rolling-{framework}", stack) for _ in range(2)]
            with Load(f"rolling-{framework}") as load:
                for program in programs:
                    program.restart()
            self.assertEqual(load.failed[:5], [])
            self.assertGreater(load.answered, 20)

    def replaces_workers(self):
        with contextlib.ExitStack() as stack:
            program = Program("gunicorn-flask", "recycled", stack, "--max-requests=50", "--max-requests-jitter=20")
            self.assertTrue((program.dir / "ready").exists(), "it is registered before a worker can answer")
            with Load("recycled") as load:
                wait_for(lambda: load.answered > 300, "calls")
                program.process.send_signal(signal.SIGHUP)
                enough = load.answered + 200
                wait_for(lambda: load.answered > enough, "calls after a reload")
            self.assertEqual(load.failed[:5], [])


def add(framework):
    setattr(Frameworks, f"test_{framework}_restarts", lambda self: self.restarts(framework))


chosen = sys.argv[1:] or [*FRAMEWORKS]
sys.argv[1:] = []
for each in chosen:
    add(each)
    if each == "gunicorn-flask":
        Frameworks.test_its_workers_are_replaced = Frameworks.replaces_workers

if __name__ == "__main__":
    main()
