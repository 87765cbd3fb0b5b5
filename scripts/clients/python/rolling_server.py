"""A server for the suite `rolling`, which answers every request with its own address.

    rolling_server.py http|grpc PORT

It opens its port late and has no graceful shutdown, so a request fails if it arrives during the start or after SIGTERM.
"""

import http.server
import sys
import time
from concurrent import futures

# Like a real server, this one needs a while to start.
STARTUP_S = 2

protocol, port = sys.argv[1:]
address = f"127.0.0.1:{port}"


class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(address)))
        self.end_headers()
        self.wfile.write(address.encode())

    def log_message(self, *_: object) -> None:
        pass


class Server(http.server.ThreadingHTTPServer):
    # Every consumer may connect at the same moment.
    request_queue_size = 128


def serve_grpc() -> None:
    import grpc

    handler = grpc.unary_unary_rpc_method_handler(lambda _request, _context: address.encode())
    server = grpc.server(futures.ThreadPoolExecutor(2))
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("shop.Shop", {"Ask": handler})])
    server.add_insecure_port(address)
    server.start()
    server.wait_for_termination()


time.sleep(STARTUP_S)
if protocol == "grpc":
    serve_grpc()
else:
    Server(("127.0.0.1", int(port)), Page).serve_forever()
