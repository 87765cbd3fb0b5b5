"""Three nodes, two load balancers and their clients' hosts, in network namespaces.

The nodes run in the suite's own namespace, at the addresses that the manual uses. Each balancer has a link to the nodes'
network, and one to the clients'. A client's packets to a node are dropped, as a firewall would drop them.
"""

import contextlib
import ctypes
import http.client
import json
import os
import pathlib
import re
import signal
import subprocess
import tempfile

from suite import PATIENCE_S, wait_for

GUIDE = (pathlib.Path(__file__).parents[3] / "docs/operations/LOAD_BALANCER.md").read_text()
WORK = pathlib.Path(os.environ["work"])
NODES = (1, 2, 3)
PORT = 8081
CLONE_NEWNET = 0x40000000


def from_guide(language):
    return re.search(rf"^```{language}\n(.*?)^```", GUIDE, re.DOTALL | re.MULTILINE)[1]


def ip(*commands, prefix=()):
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def enter_own_network():
    """Moves this process into a new network namespace, with one bridge for the nodes and one for the clients."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace: this suite needs root")

    ip("link set lo up", "link add name nodes up type bridge", "link add name clients up type bridge")
    ip(*(f"address add 10.0.0.{node}/24 dev nodes" for node in NODES))


class Process(subprocess.Popen):
    """A process whose output is collected in a file."""

    def __init__(self, *command, endpoint="", stdout=None):
        # The inherited variables describe the cluster of the other suites, and proxies that cannot be reached from here.
        inherited = {name: value for name, value in os.environ.items() if not re.search("^ROOST_|(?i:_proxy)$", name)}
        self.log = tempfile.TemporaryFile("ab+")  # noqa: SIM115 (it is still read after the process has exited)
        super().__init__(
            # The signal cleans up after a suite that is killed.
            ["setpriv", "--pdeathsig", "TERM", *map(str, command)],
            env={**inherited, "ROOST_ENDPOINTS": endpoint},
            stdin=subprocess.PIPE,
            stdout=stdout or self.log,
            stderr=self.log,
            start_new_session=True,
        )

    def output(self):
        return os.pread(self.log.fileno(), os.fstat(self.log.fileno()).st_size, 0).decode(errors="replace")

    def describe(self):
        return f"{' '.join(self.args)} (exit status {self.poll()}):\n{self.output()[-2000:]}"

    def send(self, line):
        os.write(self.stdin.fileno(), f"{line}\n".encode())

    def expect(self, text):
        """Waits until the process has printed `text`."""
        with contextlib.suppress(AssertionError):
            wait_for(lambda: text in self.output() or self.poll() is not None, text)
        assert text in self.output(), f"no {text!r} from {self.describe()}"

    def expect_success(self):
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(PATIENCE_S)
        assert self.returncode == 0, self.describe()

    def stop(self):
        """Kills the process and its children."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        self.wait()


class Host:
    """A network namespace with a link to the clients' network."""

    def __init__(self, number):
        # The namespace lasts until the suite exits, which closes the input of `cat`.
        self.holder = Process("unshare", "--net", "sh", "-c", "echo created; exec cat")
        self.holder.expect("created")
        self.prefix = ["nsenter", f"--net=/proc/{self.holder.pid}/ns/net"]
        self.number = number
        self.address = f"10.1.0.{number}"
        self.plug_in("clients", self.address)

    def plug_in(self, bridge, address):
        link = f"{bridge}{self.number}"
        ip(f"link add name {link} up master {bridge} type veth peer name to-{bridge} netns {self.holder.pid}")
        ip("link set lo up", f"address add {address}/24 dev to-{bridge}", f"link set to-{bridge} up", prefix=self.prefix)

    def unplug(self):
        ip(f"link set clients{self.number} nomaster")


class ClientHost(Host):
    """A host that reaches the cluster only through `balancer`."""

    def __init__(self, number, balancer):
        super().__init__(number)
        self.endpoint = f"{balancer.address}:{PORT}"
        ip(f"route add default via {balancer.address}", prefix=self.prefix)

        # Processes with the same temporary directory would share their registration, like the workers on one machine.
        self.prefix += ["env", f"TMPDIR={tempfile.mkdtemp(dir=balancer.directory)}"]


class Balancer(Host):
    """A balancer with the configuration from the manual, plus a log of its requests."""

    def __init__(self, number, directory):
        super().__init__(number)
        self.plug_in("nodes", f"10.0.0.{number}")
        Process(*self.prefix, "sysctl", "-w", "net.ipv4.ip_forward=0").expect_success()

        self.directory = directory
        self.file = directory / f"{self.name}.conf"
        self.binary = WORK / self.name / "usr/sbin" / self.name
        self.process = None

    def restart(self, *, is_broken=False):
        """Cuts all connections. A broken balancer then responds to every request with an error of its own."""
        self.stop()
        wait_for(lambda: not self.is_listening(), f"{self.name} stops")
        self.file.write_text(self.configuration(is_broken))
        self.process = Process(*self.prefix, self.binary, *self.arguments())
        wait_for(lambda: self.is_listening() or self.process.poll() is not None, f"{self.name} starts")
        assert self.process.poll() is None, self.process.describe()

    def is_listening(self):
        return f":{PORT:04X} 00000000:0000 0A" in pathlib.Path(f"/proc/{self.holder.pid}/net/tcp").read_text()

    def workers(self):
        found = subprocess.run(["pgrep", "--parent", str(self.process.pid)], capture_output=True, check=False)
        return set(found.stdout.split())

    def reload(self):
        before = self.workers()
        self.process.send_signal(self.reload_signal)
        wait_for(lambda: self.workers() - before, f"a new worker of {self.name}")

    def stop(self):
        if self.process:
            self.process.stop()


class HAProxy(Balancer):
    name = "haproxy"
    reload_signal = signal.SIGUSR2

    def arguments(self):
        return ["-W", "-db", "-f", self.file]

    def configuration(self, is_broken):
        settings = "log stdout format raw daemon\noption httplog\n"
        if is_broken:
            # The node still gets the request, and applies it. Requests for locks fail at once, because they would wait.
            settings += "http-request deny deny_status 502 if { path_beg /v1/locks/ }\n"
            settings += "http-response deny deny_status 502\n"
        return from_guide("haproxy").replace("frontend roost\n", f"frontend roost\n{settings}")


class Nginx(Balancer):
    name = "nginx"
    reload_signal = signal.SIGHUP

    def __init__(self, number, directory):
        super().__init__(number, directory)
        Process(*self.prefix, "sh", "-c", from_guide("bash")).expect_success()

    def arguments(self):
        return ["-c", self.file, "-g", f"daemon off; pid {self.directory}/nginx.pid;"]

    def configuration(self, is_broken):
        # The package is only unpacked, so its directories under /var do not exist.
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        paths = "".join(f"{kind}_temp_path {self.directory}/{kind};" for kind in kinds)
        text = from_guide("nginx").replace("http {", f"http {{ access_log /dev/stdout; {paths}")
        return text.replace("server {", "server { return 404;") if is_broken else text


class Cluster:
    """Nodes in strict mode, in which no protection can hide an expiry."""

    def __init__(self, directory, nodes=NODES):
        self.nodes = nodes
        self.directory = directory
        self.processes = {}

    def create(self, host="10.0.0.{}"):
        """Initializes the cluster. `host` is the pattern for the members' names or addresses."""
        for node in self.nodes:
            (self.directory / f"{node}.toml").write_text(f"""
                node = {{ id = {node}, data_dir = "{self.directory}/{node}" }}
                http.listen = "10.0.0.{node}:{PORT}"
                peer.listen = "10.0.0.{node}:7081"
                cluster.secret = "only for this suite's namespace"
            """)
        self.start("/healthz")

        members = [f"--member={node}={host.format(node)}:7081,{host.format(node)}:{PORT}" for node in self.nodes]
        Process("roost", "init", "--strict", *members, endpoint=f"10.0.0.{self.nodes[0]}:{PORT}").expect_success()

    def start(self, check="/readyz"):
        """Starts or resumes every node that is not running, and waits until all nodes pass `check`."""
        for node in self.nodes:
            if node not in self.processes:
                self.processes[node] = Process("roost", "serve", "--config", self.directory / f"{node}.toml")
            self.processes[node].send_signal(signal.SIGCONT)
        wait_for(lambda: all(self.request(node, "GET", check) for node in self.nodes), f"all nodes pass {check}")
        self.responsive = list(self.nodes)

    def hang(self, node):
        self.responsive.remove(node)
        self.processes[node].send_signal(signal.SIGSTOP)

    def kill(self, node):
        self.responsive.remove(node)
        self.processes.pop(node).stop()

    def stop(self):
        while self.processes:
            self.processes.popitem()[1].stop()

    def request(self, node, method, url, body=None):
        """Returns the JSON of a node's response, or `None` if the node is unavailable."""
        with contextlib.closing(http.client.HTTPConnection(f"10.0.0.{node}", PORT, timeout=PATIENCE_S)) as connection:
            try:
                connection.request(method, url, body)
                response = connection.getresponse()
                return json.load(response) if response.status < 500 else None
            except ConnectionError:
                return None

    def ask(self, method, url, body=None):
        """Sends a request directly to a working node, and waits out an election."""
        return wait_for(lambda: self.request(self.responsive[0], method, url, body), f"{method} {url}")

    def leader(self):
        return wait_for(lambda: self.ask("GET", "/v1/cluster")["leader"], "a leader")
