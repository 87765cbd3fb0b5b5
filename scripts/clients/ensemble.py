#!/usr/bin/env python3
"""Three servers on this machine, and a way for tests in any language to kill and start them.

    ensemble.py roost --binary target/debug/roost --dir DIR
    ensemble.py zookeeper --dir DIR
    ensemble.py etcd --dir DIR

Starts the servers on free ports of 127.0.0.1 with all their files below DIR, waits until they serve, writes
DIR/env with the variables that the suites read, and then answers requests on a control port until it gets a
SIGTERM or its stdin ends. The servers end with it, even if it is killed with -9.

    ROOST_ZK       client addresses, joined by commas; server N is the Nth of them
    ROOST_HTTP     addresses of the HTTP interfaces; empty for ZooKeeper, which has none
    ROOST_CONSUL   addresses for Consul's clients; missing where there are none
    ROOST_EUREKA   addresses for clients of Eureka; missing where there are none
    ROOST_XDS      addresses for gRPC programs and Envoy; missing where there are none
    ROOST_NACOS    addresses for clients of Nacos; missing where there are none
    ROOST_ETCD     addresses for clients of etcd; missing where there are none
    ROOST_AGAINST  roost, zookeeper or etcd
    ROOST_SUPER    name and password, joined by a colon, of the super user
    ROOST_SPARE    the line of server 4, which is configured but neither started nor a member
    ROOST_CONTROL  address of the control port
    ROOST_CA       certificate authority of the servers; missing where they have no certificates
    ROOST_AUTH     name and password of a client, with --secure

Control: `POST /kill?server=N` (with -9; answers when the process is gone), `/spawn` (starts it), `/start` (starts it
and answers when it serves), `/pause` and `/resume` (SIGSTOP, SIGCONT), `/wipe` (a new ensemble with empty disks at the same
addresses; only roost), `GET /leader` (its number, 0 when there is none). DIR/pids holds the process ids that the servers have at first.

With --defaults ZooKeeper has the times and the JVM that it comes with, as benchmarks want them: else times are short
and the JVMs small. roost then has only the ports that earlier versions have, too, without TLS, and with --etcd the one for clients of etcd.

With --secure, clients use TLS and log in: those of ZooKeeper at ROOST_ZK, those of roost at all ports.
"""

import argparse
import base64
import ctypes
import hashlib
import http.client
import http.server
import json
import os
import pathlib
import secrets
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.parse

from ports import APART, HOST, Ports

SERVERS = (1, 2, 3)
# Not a member until somebody asks for it.
SPARE = 4
SUPER = "super:sesame"
USER = "bench:open-sesame"
# How long a server may take to serve. Not what it takes: that is a second or two.
SERVE_S = 60
PR_SET_PDEATHSIG = 1
# Clients of Nacos add this to the port of a server, and use the result for gRPC.
GRPC_ABOVE = APART
# Where the packages of Debian have ZooKeeper and its libraries. The variable is for another version, which is unpacked and not installed.
JARS = os.environ.get("ZOOKEEPER_JARS", "/usr/share/java")
# Unlike Debian's zookeeper.jar, the one from Maven does not name its libraries.
OTHER_JARS = f":{JARS}/*" if "ZOOKEEPER_JARS" in os.environ else ""


def digest_id(name_and_password):
    """Returns the id of ZooKeeper's scheme `digest`: the name and a hash of both."""
    hashed = base64.b64encode(hashlib.sha1(name_and_password.encode()).digest()).decode()
    return name_and_password.split(":")[0] + ":" + hashed


def four_letters(port, word):
    """Returns what the server answers to a four-letter word."""
    with socket.create_connection((HOST, port), timeout=5) as connection:
        connection.sendall(word.encode())
        parts = []
        while part := connection.recv(65536):
            parts.append(part)
    return b"".join(parts).decode()


def die_with_parent():
    """Lets the kernel kill this child when its parent is gone."""
    ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


class Ensemble:
    """The processes. Subclasses know how to configure and to ask one kind of server."""

    def __init__(self, directory, defaults, binary=None, is_secure=False, has_etcd=False, has_linearizable_reads=False):
        self.has_linearizable_reads = has_linearizable_reads
        self.defaults, self.is_secure, self.has_etcd = defaults, is_secure, has_etcd
        self.dir = pathlib.Path(directory).resolve()
        self.binary = binary and pathlib.Path(binary).resolve()
        self.processes = {}
        numbers = (*SERVERS, SPARE)
        self.reserved = Ports()
        ports = range(self.reserved.base, self.reserved.base + 9 * len(numbers))
        self.client_ports = dict(zip(numbers, ports[0::9]))
        self.second_ports = dict(zip(numbers, ports[1::9]))
        self.third_ports = dict(zip(numbers, ports[2::9]))
        self.eureka_ports = dict(zip(numbers, ports[3::9]))
        self.consul_ports = dict(zip(numbers, ports[4::9]))
        self.xds_ports = dict(zip(numbers, ports[5::9]))
        self.nacos_ports = dict(zip(numbers, ports[6::9]))
        self.secure_ports = dict(zip(numbers, ports[7::9]))
        self.etcd_ports = dict(zip(numbers, ports[8::9]))
        self.certificates = self.dir / "certificates"

    def home(self, server):
        return self.dir / str(server)

    def certify(self):
        """Creates a certificate for all servers."""
        for what in (["ca"], ["node", HOST]):
            command = [str(self.binary), "cert", *what, "--dir", str(self.certificates)]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def spawn(self, server):
        log = open(self.home(server) / "log", "ab")
        with log:
            self.processes[server] = subprocess.Popen(
                self.command(server),
                cwd=self.home(server),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                preexec_fn=die_with_parent,
            )

    def wait_until_serving(self, server):
        ends = time.monotonic() + SERVE_S
        while not self.is_serving(server):
            process = self.processes[server]
            if process.poll() is not None:
                raise RuntimeError(f"server {server} ended with {process.returncode}: {self.home(server)}/log")
            if time.monotonic() > ends:
                raise RuntimeError(f"server {server} does not serve after {SERVE_S} s: {self.home(server)}/log")
            time.sleep(0.05)

    def start_all(self):
        for server in (*SERVERS, SPARE):
            self.home(server).mkdir(parents=True)
            self.configure(server)
        self.begin()

    def begin(self):
        for server in SERVERS:
            self.spawn(server)
        self.unite()
        for server in SERVERS:
            self.wait_until_serving(server)

    def respawn(self, server):
        process = self.processes.get(server)
        if process and process.poll() is None:
            return
        if process and process.returncode != -signal.SIGKILL:
            last = (self.home(server) / "log").read_text(errors="replace").splitlines()[-5:]
            print(f"ensemble: server {server} had ended by itself:", *last, sep="\n", file=sys.stderr, flush=True)
        self.spawn(server)

    def start(self, server):
        self.respawn(server)
        self.wait_until_serving(server)

    def kill(self, server):
        self.processes[server].kill()
        self.processes[server].wait()

    def pause(self, server):
        process = self.processes[server]
        if process.poll() is None:
            process.send_signal(signal.SIGSTOP)
            # Its threads stop one by one: only when the last has stopped does it answer nothing more.
            os.waitid(os.P_PID, process.pid, os.WSTOPPED)

    def resume(self, server):
        if self.processes[server].poll() is None:
            self.processes[server].send_signal(signal.SIGCONT)

    def stop_all(self):
        for process in self.processes.values():
            process.kill()
        for process in self.processes.values():
            process.wait()

    def unite(self):
        """Makes one ensemble of the servers, where that is a step of its own."""

    def ask(self, server, method, path, body=None, headers={}):
        """Returns status and JSON of an answer, or None when there is none."""
        connection = http.client.HTTPConnection(HOST, self.second_ports[server], timeout=10)
        try:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json", **headers})
            answer = connection.getresponse()
            return answer.status, json.loads(answer.read())
        except (OSError, http.client.HTTPException, ValueError):
            return None
        finally:
            connection.close()

    def http_addresses(self):
        return ""


class ZooKeeper(Ensemble):
    """Debian's Apache ZooKeeper."""

    kind = "zookeeper"
    short_times = ("tickTime=500", "initLimit=40", "syncLimit=20", "maxSessionTimeout=60000")
    small_jvm = ("-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
    # Debian's zookeeper.jar names most of the others, but not all parts of Netty, which it needs for TLS. It names them with their whole
    # paths, so that those of another version have to come first.
    jars = ("zookeeper-jute", "zookeeper", "slf4j-simple", "netty-codec", "netty-resolver", "netty-transport-native-unix-common")

    def start_all(self):
        if self.is_secure:
            self.certify()
            parts = [(self.certificates / f"{HOST}.{part}").read_text() for part in ("key", "crt")]
            (self.certificates / "both.pem").write_text("".join(parts))
        super().start_all()

    def secure_lines(self, server):
        return (
            f"secureClientPort={self.secure_ports[server]}",
            f"secureClientPortAddress={HOST}",
            "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
            f"ssl.keyStore.location={self.certificates}/both.pem",
            f"ssl.trustStore.location={self.certificates}/ca.crt",
            "ssl.trustStore.type=PEM",
            "ssl.clientAuth=none",
        )

    def configure(self, server):
        home = self.home(server)
        (home / "data").mkdir()
        (home / "data/myid").write_text(f"{server}\n")
        members = [self.line(n) for n in sorted({*SERVERS, server})]
        (home / "zoo.cfg.dynamic").write_text("\n".join(members) + "\n")
        lines = [
            # There is no default of these; the values are those of the example that ZooKeeper comes with.
            *(("tickTime=2000", "initLimit=10", "syncLimit=5") if self.defaults else self.short_times),
            # Loads come from one address here.
            "maxClientCnxns=0",
            "admin.enableServer=false",
            "standaloneEnabled=false",
            "reconfigEnabled=true",
            "4lw.commands.whitelist=*",
            f"dataDir={home}/data",
            f"dynamicConfigFile={home}/zoo.cfg.dynamic",
            *(self.secure_lines(server) if self.is_secure else ()),
            "",
        ]
        (home / "zoo.cfg").write_text("\n".join(lines))

    def line(self, server):
        second, third = self.second_ports[server], self.third_ports[server]
        return f"server.{server}={HOST}:{second}:{third};{HOST}:{self.client_ports[server]}"

    def command(self, server):
        return [
            "java",
            *(() if self.defaults else self.small_jvm),
            "-Dzookeeper.extendedTypesEnabled=true",
            "-Dznode.container.checkIntervalMs=10000",
            f"-Dzookeeper.DigestAuthenticationProvider.superDigest={digest_id(SUPER)}",
            "-Dzookeeper.enforceQuota=true",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            "-cp",
            ":".join(f"{JARS}/{jar}.jar" for jar in self.jars) + OTHER_JARS,
            "org.apache.zookeeper.server.quorum.QuorumPeerMain",
            str(self.home(server) / "zoo.cfg"),
        ]

    def mode(self, server):
        try:
            answer = four_letters(self.client_ports[server], "srvr")
        except OSError:
            return None
        modes = [line.removeprefix("Mode: ") for line in answer.splitlines() if line.startswith("Mode: ")]
        return modes[0] if modes else None

    def is_serving(self, server):
        return self.mode(server) is not None

    def leader(self):
        return next((server for server in SERVERS if self.mode(server) == "leader"), 0)


class Etcd(Ensemble):
    """Debian's etcd."""

    kind = "etcd"

    def configure(self, server):
        pass

    def line(self, server):
        return f"{server}=http://{HOST}:{self.third_ports[server]}"

    def command(self, server):
        client, peer = (f"http://{HOST}:{ports[server]}" for ports in (self.client_ports, self.third_ports))
        return [
            "etcd",
            f"--name={server}",
            f"--data-dir={self.home(server)}/data",
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster={','.join(self.line(n) for n in SERVERS)}",
            "--log-level=error",
        ]

    def is_serving(self, server):
        connection = http.client.HTTPConnection(HOST, self.client_ports[server], timeout=10)
        try:
            connection.request("GET", "/health")
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def leader(self):
        return 0


class Roost(Ensemble):
    """This project's own server."""

    kind = "roost"

    def __init__(self, *args):
        super().__init__(*args)
        self.secret = secrets.token_hex(16)
        self.certify()

    def configure(self, server):
        home = self.home(server)
        lines = [
            "[node]",
            f"id = {server}",
            f'data_dir = "{home}/data"',
            "[http]",
            f'listen = "{HOST}:{self.second_ports[server]}"',
            "[peer]",
            f'listen = "{HOST}:{self.third_ports[server]}"',
            "[cluster]",
            f'secret = "{self.secret}"',
            "[zk]",
            f'listen = "{HOST}:{self.client_ports[server]}"',
            'words = ["*"]',
            "reconfig = true",
            *(["linearizable_reads = true"] if self.has_linearizable_reads else []),
            "[access]",
            f'super_digest = "{digest_id(SUPER)}"',
            "",
        ]
        if not self.defaults:
            lines += ["[probe]", 'networks = ["127.0.0.0/8"]', "[discovery]", "serve_stale = true"]
        if not self.defaults or self.is_secure or self.has_etcd:
            lines += ["[etcd]", f'listen = "{HOST}:{self.etcd_ports[server]}"']
        if not self.defaults or self.is_secure:
            lines += [
                "[consul]",
                f'listen = "{HOST}:{self.consul_ports[server]}"',
                "[eureka]",
                f'listen = "{HOST}:{self.eureka_ports[server]}"',
                "[xds]",
                f'listen = "{HOST}:{self.xds_ports[server]}"',
                "[nacos]",
                f'listen = "{HOST}:{self.nacos_ports[server]}"',
                "[tls]",
                f'certificate = "{self.certificates}/{HOST}.crt"',
                f'key = "{self.certificates}/{HOST}.key"',
                "",
            ]
        (home / "node.toml").write_text("\n".join(lines))

    def line(self, server):
        peer, http_port = self.third_ports[server], self.second_ports[server]
        return f"server.{server}={HOST}:{peer}:{http_port};{HOST}:{self.client_ports[server]}"

    def command(self, server):
        return [str(self.binary), "serve", "--config", str(self.home(server) / "node.toml")]

    def unite(self):
        ends = time.monotonic() + SERVE_S
        while any(self.ask(server, "GET", "/healthz") is None for server in SERVERS):
            if time.monotonic() > ends or any(p.poll() is not None for p in self.processes.values()):
                raise RuntimeError(f"a node does not start: see {self.dir}/*/log")
            time.sleep(0.05)
        members = [
            {
                "node": n,
                "peer_addr": f"{HOST}:{self.third_ports[n]}",
                "http_addr": f"{HOST}:{self.second_ports[n]}",
                "zk_addr": f"{HOST}:{self.client_ports[n]}",
            }
            for n in SERVERS
        ]
        answer = self.ask(1, "POST", "/v1/cluster/init", {"members": members})
        if answer is None or answer[0] != 200:
            raise RuntimeError(f"init: {answer}")
        if self.is_secure:
            self.require_logins()

    def require_logins(self):
        name, password = USER.split(":")
        # A client that would lock itself out may not do this.
        login = {"Authorization": f"Basic {base64.b64encode(USER.encode()).decode()}"}
        for what, body in (
            (f"grants/{name}", {"may": "administer", "pattern": "/**", "to": [f"user:{name}"]}),
            (f"users/{name}", {"password": password}),
            ("logins", {"required": True}),
        ):
            answer = self.ask(1, "PUT", f"/v1/access/{what}", body, login)
            if answer is None or answer[0] != 200:
                raise RuntimeError(f"{what}: {answer}")

    def wipe(self):
        self.stop_all()
        for server in SERVERS:
            shutil.rmtree(self.home(server) / "data")
        self.begin()

    def is_serving(self, server):
        answer = self.ask(server, "GET", "/readyz")
        return answer is not None and answer[0] == 200

    def leader(self):
        for server in SERVERS:
            if self.processes[server].poll() is None and self.is_serving(server):
                answer = self.ask(server, "GET", "/v1/cluster")
                if answer is not None and answer[0] == 200:
                    return answer[1]["leader"] or 0
        return 0

    def http_addresses(self):
        return ",".join(f"{HOST}:{self.second_ports[n]}" for n in SERVERS)


def control(ensemble):
    """Returns the class that answers on the control port."""

    class Control(http.server.BaseHTTPRequestHandler):
        def answer(self, status, text):
            body = f"{text}\n".encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def server_number(self):
            query = urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query)
            return int(query["server"][0])

        def attempt(self, verbs):
            verb = verbs.get(urllib.parse.urlsplit(self.path).path)
            if verb is None:
                return self.answer(404, "no such request")
            try:
                result = verb()
                self.answer(200, "done" if result is None else result)
            except (RuntimeError, KeyError, ValueError) as error:
                self.answer(500, error)

        def do_GET(self):
            self.attempt({"/leader": ensemble.leader})

        def do_POST(self):
            self.attempt(
                {
                    "/kill": lambda: ensemble.kill(self.server_number()),
                    "/spawn": lambda: ensemble.respawn(self.server_number()),
                    "/start": lambda: ensemble.start(self.server_number()),
                    "/pause": lambda: ensemble.pause(self.server_number()),
                    "/resume": lambda: ensemble.resume(self.server_number()),
                    "/wipe": lambda: ensemble.wipe(),
                }
            )

        def log_message(self, *_):
            pass

    return Control


def write_env(ensemble, port):
    is_secure_zookeeper = ensemble.is_secure and ensemble.kind == "zookeeper"
    zk_ports = ensemble.secure_ports if is_secure_zookeeper else ensemble.client_ports
    variables = {
        "ROOST_ZK": ",".join(f"{HOST}:{zk_ports[n]}" for n in SERVERS),
        "ROOST_HTTP": ensemble.http_addresses(),
        "ROOST_AGAINST": ensemble.kind,
        "ROOST_SUPER": SUPER,
        "ROOST_SPARE": ensemble.line(SPARE),
        "ROOST_CONTROL": f"{HOST}:{port}",
    }
    if ensemble.kind == "roost":
        variables["ROOST_CONSUL"] = ",".join(f"{HOST}:{ensemble.consul_ports[n]}" for n in SERVERS)
        variables["ROOST_EUREKA"] = ",".join(f"{HOST}:{ensemble.eureka_ports[n]}" for n in SERVERS)
        variables["ROOST_XDS"] = ",".join(f"{HOST}:{ensemble.xds_ports[n]}" for n in SERVERS)
        variables["ROOST_NACOS"] = ",".join(f"{HOST}:{ensemble.nacos_ports[n]}" for n in SERVERS)
        variables["ROOST_ETCD"] = ",".join(f"{HOST}:{ensemble.etcd_ports[n]}" for n in SERVERS)
    if ensemble.certificates.exists():
        variables["ROOST_CA"] = f"{ensemble.certificates}/ca.crt"
    if ensemble.is_secure:
        variables["ROOST_AUTH"] = USER
    pids = " ".join(str(process.pid) for process in ensemble.processes.values())
    (ensemble.dir / "pids").write_text(pids + "\n")
    text = "".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())
    part = ensemble.dir / "env.part"
    part.write_text(text)
    part.rename(ensemble.dir / "env")


def end_with_stdin():
    """Ends this process at the end of its stdin, so that it does not outlive its parent."""
    while os.read(0, 4096):
        pass
    os.kill(os.getpid(), signal.SIGTERM)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kind", choices=["roost", "zookeeper", "etcd"])
    parser.add_argument("--binary", default="target/debug/roost")
    parser.add_argument("--dir", required=True)
    parser.add_argument("--defaults", action="store_true")
    parser.add_argument("--secure", action="store_true")
    parser.add_argument("--etcd", action="store_true")
    parser.add_argument("--linearizable-reads", action="store_true", help="sets zk.linearizable_reads in roost")
    args = parser.parse_args()
    kinds = {"roost": Roost, "zookeeper": ZooKeeper, "etcd": Etcd}
    ensemble = kinds[args.kind](args.dir, args.defaults, args.binary, args.secure, args.etcd, args.linearizable_reads)
    # Children die with the thread that started them: all are started by this one, which also serves.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    threading.Thread(target=end_with_stdin, daemon=True).start()
    try:
        ensemble.start_all()
        with http.server.HTTPServer((HOST, 0), control(ensemble)) as server:
            write_env(ensemble, server.server_port)
            server.serve_forever()
    except (RuntimeError, OSError) as error:
        sys.exit(f"ensemble: {error}")
    finally:
        ensemble.stop_all()


if __name__ == "__main__":
    main()
