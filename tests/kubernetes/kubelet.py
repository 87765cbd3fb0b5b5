"""A stand-in for the scheduler and the kubelet. A real kubelet would change the host.

It supports pods with one container, init containers, HTTP and HTTPS probes, preStop hooks and grace periods.
It ignores resource limits and placement, and restarts a container without a growing delay.
An image with the tag `missing` cannot be pulled.
"""

import signal
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection

from container import Container
from control_plane import ControlPlane, key_of
from network import Network
from support import WORK, Json, spawn
from volumes import Volumes

NODE = "machine"
TICK_S = 0.1
RESTART_DELAY_S = 2

# The kubelet's probes do not verify certificates.
PROBE_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
PROBE_TLS.check_hostname = False
PROBE_TLS.verify_mode = ssl.CERT_NONE


class Kubelet:
    def __init__(self, api: ControlPlane, network: Network) -> None:
        self.api = api
        self.network = network
        # Every pod that has ever existed, by UID.
        self.pods: dict[str, Pod] = {}
        # New pods with these names stay pending, as they do during a slow image pull.
        self.held: set[str] = set()

        api.request("POST", "/api/v1/nodes", {"metadata": {"name": NODE}})
        spawn(self.admit_pods)

    def admit_pods(self) -> None:
        while True:
            for manifest in self.api.all("pods"):
                if manifest["metadata"]["uid"] not in self.pods:
                    pod = Pod(self, manifest)
                    self.pods[pod.uid] = pod
                    spawn(pod.run)
            time.sleep(TICK_S)


class Pod:
    def __init__(self, kubelet: Kubelet, manifest: Json) -> None:
        self.kubelet = kubelet
        self.api = kubelet.api
        self.network = kubelet.network
        self.manifest = manifest
        self.namespace, self.name = key_of(manifest)
        self.uid = manifest["metadata"]["uid"]
        self.spec = manifest["spec"]["containers"][0]
        self.address = ""
        self.is_ready = False
        self.has_started = False
        self.exit_codes: list[int] = []
        # The kubelet of a machine that is gone never confirms a deletion.
        self.is_machine_gone = False
        self.container: Container | None = None

        self.directory = WORK / "pods" / self.uid
        self.directory.mkdir(parents=True)
        (self.directory / "log").touch()
        self.volumes = Volumes(self.api, manifest, self.directory)

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")

    def metadata(self) -> Json | None:
        """Returns the current metadata, or None if the pod no longer exists."""
        pod = self.api.get("pods", self.namespace, self.name)
        return pod["metadata"] if pod and pod["metadata"]["uid"] == self.uid else None

    def is_deleted(self) -> bool:
        metadata = self.metadata()
        return not metadata or "deletionTimestamp" in metadata

    def wait_for(self, condition: Callable[[], bool]) -> bool:
        """Returns False if the pod is deleted first."""
        while not self.is_deleted():
            if condition():
                return True
            time.sleep(TICK_S)
        return False

    def send(self, method: str, subresource: str, body: Json) -> bool:
        try:
            self.api.request(method, f"/api/v1/namespaces/{self.namespace}/pods/{self.name}{subresource}", body)
        except (OSError, HTTPException):
            return False
        return True

    def send_until_accepted(self, method: str, subresource: str, body: Json) -> None:
        while self.metadata() and not self.send(method, subresource, body):
            time.sleep(TICK_S)

    def bind(self) -> bool:
        # An earlier request may have succeeded just before the API server was killed.
        if (pod := self.api.get("pods", self.namespace, self.name)) and "nodeName" in pod["spec"]:
            return True
        binding = {"metadata": {"name": self.name, "uid": self.uid}, "target": {"name": NODE}}
        return self.send("POST", "/binding", binding)

    def run(self) -> None:
        self.wait_for(lambda: self.volumes.has_claims() and self.bind())
        if self.wait_for(self.volumes.update) and self.wait_for(self.has_image):
            self.address = self.network.attach()
            self.run_containers()
            self.network.detach(self.address)

        if self.is_machine_gone:
            # The node controller would do this.
            self.report("Running", is_ready=False)
            return

        self.report("Succeeded" if self.exit_codes[-1:] == [0] else "Failed", is_ready=False)
        self.wait_for(self.is_deleted)
        self.send_until_accepted("DELETE", "", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def has_image(self) -> bool:
        return not self.spec["image"].endswith(":missing") and self.name not in self.kubelet.held

    def lose_machine(self) -> None:
        assert self.container
        self.is_machine_gone = True
        self.container.send(signal.SIGKILL)

    def start(self, spec: Json) -> Container:
        return Container(self.manifest, spec, self.address, self.directory, self.volumes.paths)

    def run_containers(self) -> None:
        for spec in self.manifest["spec"].get("initContainers", []):
            if self.start(spec).process.wait() != 0:
                return

        while not self.is_deleted():
            self.container = self.start(self.spec)
            self.exit_codes.append(self.supervise(self.container))
            self.has_started = False
            if self.manifest["spec"]["restartPolicy"] == "Never" or self.is_machine_gone or self.is_deleted():
                return
            self.report("Running", is_ready=False)
            time.sleep(RESTART_DELAY_S)

    def supervise(self, container: Container) -> int:
        """Waits until the container exits or has been stopped, and returns its exit code."""
        self.report("Running", is_ready="readinessProbe" not in self.spec)
        probes = {kind: Probe(self.spec, kind, self.address) for kind in self.spec if kind.endswith("Probe")}
        grace_s = self.manifest["spec"]["terminationGracePeriodSeconds"]

        while container.is_running() and not self.is_deleted():
            self.volumes.update()
            if "startupProbe" in probes:
                if probes["startupProbe"].poll():
                    del probes["startupProbe"]
                    self.has_started = True
                    self.report("Running", self.is_ready)
            elif "livenessProbe" in probes and probes["livenessProbe"].poll() is False:
                grace_s = self.spec["livenessProbe"].get("terminationGracePeriodSeconds", grace_s)
                break
            elif "readinessProbe" in probes and bool(probes["readinessProbe"].poll()) != self.is_ready:
                self.report("Running", is_ready=not self.is_ready)
            time.sleep(TICK_S)

        if container.is_running():
            self.stop(container, grace_s)
        return container.process.wait()

    def stop(self, container: Container, grace_s: int) -> None:
        began = time.monotonic()
        if hook := self.spec.get("lifecycle", {}).get("preStop"):
            self.wait_within_grace_period(container.run_hook(hook["exec"]["command"]), began, grace_s)

        container.send(signal.SIGTERM)
        self.wait_within_grace_period(container.process, began, grace_s)

        # The container's process has changed its user, so it does not die with its parent.
        container.send(signal.SIGKILL)
        container.process.kill()

    def wait_within_grace_period(self, process: subprocess.Popen[bytes], began: float, grace_s: int) -> None:
        # A second deletion can shorten the grace period.
        while process.poll() is None and (metadata := self.metadata()):
            if time.monotonic() >= began + metadata.get("deletionGracePeriodSeconds", grace_s):
                break
            time.sleep(TICK_S)
        spawn(process.wait)

    def report(self, phase: str, is_ready: bool) -> None:
        self.is_ready = is_ready
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        container = {"name": self.spec["name"], "image": self.spec["image"], "ready": is_ready}
        if phase == "Running":
            container |= {"state": {"running": {}}, "started": self.has_started, "restartCount": len(self.exit_codes)}

        status = {
            "phase": phase,
            "podIP": self.address,
            "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}],
            "containerStatuses": [container],
        }
        self.send_until_accepted("PATCH", "/status", {"metadata": {"uid": self.uid}, "status": status})


class Probe:
    def __init__(self, container: Json, kind: str, address: str) -> None:
        self.spec = container[kind]
        self.address = address
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        self.port = ports[self.spec["httpGet"]["port"]]
        self.due = 0.0
        self.failures = 0
        self.result: bool | None = None

    def poll(self) -> bool | None:
        """Probes the container if that is due. Returns None until there is a result."""
        if time.monotonic() >= self.due:
            self.due = time.monotonic() + self.spec["periodSeconds"]
            self.failures = 0 if self.succeeds() else self.failures + 1
            if self.failures == 0 or self.failures >= self.spec["failureThreshold"]:
                self.result = self.failures == 0
        return self.result

    def succeeds(self) -> bool:
        timeout = self.spec["timeoutSeconds"]
        connection = HTTPConnection(self.address, self.port, timeout=timeout)
        if self.spec["httpGet"]["scheme"] == "HTTPS":
            connection = HTTPSConnection(self.address, self.port, timeout=timeout, context=PROBE_TLS)

        with suppress(OSError, HTTPException), closing(connection):
            connection.request("GET", self.spec["httpGet"]["path"])
            return connection.getresponse().status == 200
        return False
