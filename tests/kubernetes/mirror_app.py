"""The application in the pods that the mirror's scenario copies. It responds with its pod's name.

Like many servers, it needs a moment to warm up, and after SIGTERM it exits once its traffic has stopped.
"""

import os
import signal
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

WARM_UP_S = 1
IDLE_S = 5

ready_at = time.monotonic() + WARM_UP_S
last_call = time.monotonic()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        global last_call
        if self.path != "/ready":
            last_call = time.monotonic()

        self.send_response_only(200 if time.monotonic() >= ready_at else 503)
        self.end_headers()
        self.wfile.write(os.environ["HOSTNAME"].encode())


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
threading.Thread(target=ThreadingHTTPServer(("", 8080), Handler).serve_forever, daemon=True).start()

signal.sigwait([signal.SIGTERM])
last_call = time.monotonic()
while time.monotonic() < last_call + IDLE_S:
    time.sleep(0.1)
