"""An HTTP provider or its consumer, with roost's Python library: python_program.py provider|consumer SERVICE PORT."""

import http.server
import os
import sys
import urllib.request

import roost

role, service, port = sys.argv[1], sys.argv[2], int(sys.argv[3])
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def call(provider: object) -> bytes:
    with HTTP.open(f"http://{provider}{os.environ['CALL_PATH']}") as response:
        return response.read()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if role == "provider":
            self.respond(200, f"Hello from {port}".encode())
            return

        try:
            self.respond(200, roost.service(service).request(call, attempts=1))
        except (OSError, roost.RoostError) as error:
            self.respond(502, repr(error).encode())

    def respond(self, status: int, body: bytes) -> None:
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


server = http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler)
if role == "provider":
    with roost.register(service, port=port):
        server.serve_forever()
else:
    server.serve_forever()
