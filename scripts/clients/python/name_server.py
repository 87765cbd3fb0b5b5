"""A small DNS server whose records and faults a test controls."""

import ipaddress
import socketserver
import struct
import threading
import time

RECORD_TYPES = {4: 1, 6: 28}
SERVFAIL = 2
NXDOMAIN = 3


class NameServer(socketserver.ThreadingUDPServer):
    """Serves `records`, which map the first label of a name to its addresses.

    It is silent while it is down, and responds with SERVFAIL while it is failing. Each response takes `delay_s`.
    """

    daemon_threads = True
    block_on_close = False

    def __init__(self, host, records, is_down=False):
        self.host = host
        self.records = records
        self.is_down = is_down
        self.is_failing = False
        self.delay_s = 0
        # The name and the record type of each query that it has answered.
        self.answered = set()
        super().__init__((host, 53), None)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def finish_request(self, request, client):
        if self.is_down:
            return
        time.sleep(self.delay_s)

        query = request[0]
        labels = []
        offset = 12
        while length := query[offset]:
            labels.append(query[offset + 1 : offset + 1 + length].decode())
            offset += 1 + length
        [wanted] = struct.unpack_from("!H", query, offset + 1)

        code = SERVFAIL if self.is_failing else 0 if labels[0] in self.records else NXDOMAIN
        answers = [
            struct.pack("!3HIH", 0xC00C, wanted, 1, 0, len(address.packed)) + address.packed
            for address in map(ipaddress.ip_address, [] if code else self.records[labels[0]])
            if RECORD_TYPES[address.version] == wanted
        ]
        header = query[:2] + struct.pack("!5H", 0x8180 | code, 1, len(answers), 0, 0)
        self.socket.sendto(header + query[12 : offset + 5] + b"".join(answers), client)
        if not code:
            self.answered.add((".".join(labels), wanted))

    def has_resolved(self, name):
        """Returns whether a lookup of the name is complete. It has a query for each IP version, and waits for both."""
        return all((name, record_type) in self.answered for record_type in RECORD_TYPES.values())
