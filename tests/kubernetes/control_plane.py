"""Runs etcd, the API server and the controller manager, and keeps a copy of the objects that the test needs."""

import json
import os
import secrets
import ssl
import subprocess
import time
from contextlib import closing, suppress
from http.client import HTTPException, HTTPSConnection

from support import GATEWAY, GATEWAY_V6, TIMEOUT_S, TOOLS, WORK, Json, issue_certificate, run, spawn, wait_until

PORT = 24443
ETCD_URL = "http://127.0.0.1:24379"
DIRECTORY = WORK / "control-plane"
CONTROLLERS = (
    "statefulset,deployment,replicaset,job,cronjob,endpointslice,disruption,garbagecollector,namespace,"
    "serviceaccount,pvc-protection,root-ca-cert-publisher"
)
WATCHED = {
    "pods": "/api/v1",
    "secrets": "/api/v1",
    "configmaps": "/api/v1",
    "persistentvolumeclaims": "/api/v1",
    "endpointslices": "/apis/discovery.k8s.io/v1",
}


class ControlPlane:
    def __init__(self) -> None:
        issue_certificate(DIRECTORY, [f"IP:{GATEWAY}", f"IP:{GATEWAY_V6}", "DNS:kubernetes"])
        self.tls = ssl.create_default_context(cafile=DIRECTORY / "ca.crt")
        self.token = secrets.token_hex()
        self.write_credentials()

        start("etcd", data_dir=DIRECTORY / "etcd", listen_client_urls=ETCD_URL, advertise_client_urls=ETCD_URL,
              listen_peer_urls="http://127.0.0.1:24380")
        self.start_api_server()
        start("kube-controller-manager", kubeconfig=os.environ["KUBECONFIG"], controllers=CONTROLLERS,
              leader_elect="false", secure_port=0, root_ca_file=DIRECTORY / "ca.crt")

        self.objects: dict[str, dict[tuple[str, str], Json]] = {resource: {} for resource in WATCHED}
        for resource in WATCHED:
            spawn(self.watch, resource)

    def start_api_server(self) -> None:
        self.api_server = start(
            "kube-apiserver", etcd_servers=ETCD_URL, bind_address="0.0.0.0", advertise_address=GATEWAY,
            secure_port=PORT, tls_cert_file=DIRECTORY / "tls.crt", tls_private_key_file=DIRECTORY / "tls.key",
            token_auth_file=DIRECTORY / "tokens", client_ca_file=DIRECTORY / "ca.crt", authorization_mode="RBAC",
            service_cluster_ip_range="10.89.0.0/16,fd00:89::/112",
            service_account_issuer=f"https://{GATEWAY}:{PORT}", service_account_key_file=DIRECTORY / "tls.crt",
            service_account_signing_key_file=DIRECTORY / "tls.key")
        wait_until("the API server is ready", lambda: self.request("GET", "/readyz"))

    def restart_api_server(self) -> None:
        self.api_server.kill()
        self.api_server.wait()
        self.start_api_server()

    def write_credentials(self) -> None:
        (DIRECTORY / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")

        config = [TOOLS / "kubectl", "config"]
        run(*config, "set-cluster", "test", f"--server=https://{GATEWAY}:{PORT}",
            f"--certificate-authority={DIRECTORY}/ca.crt")
        run(*config, "set-credentials", "admin", f"--token={self.token}")
        run(*config, "set-context", "test", "--cluster=test", "--user=admin")
        run(*config, "use-context", "test")

    def send(self, method: str, path: str, body: Json | None = None) -> HTTPSConnection:
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}
        connection = HTTPSConnection(GATEWAY, PORT, timeout=TIMEOUT_S, context=self.tls)
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        return connection

    def request(self, method: str, path: str, body: Json | None = None) -> bytes:
        with closing(self.send(method, path, body)) as connection:
            response = connection.getresponse()
            if response.status >= 300:
                raise OSError(f"{method} {path}: {response.status} {response.read().decode()}")
            return response.read()

    def get(self, resource: str, namespace: str, name: str) -> Json | None:
        return self.objects[resource].get((namespace, name))

    def all(self, resource: str) -> list[Json]:
        return list(self.objects[resource].values())

    def watch(self, resource: str) -> None:
        """Follows the changes to a resource, and starts over whenever the watch ends or times out."""
        while True:
            with suppress(OSError, HTTPException, json.JSONDecodeError):
                self.list_and_watch(resource)
            time.sleep(0.2)

    def list_and_watch(self, resource: str) -> None:
        path = f"{WATCHED[resource]}/{resource}"
        listing = json.loads(self.request("GET", path))
        objects = self.objects[resource] = {key_of(item): item for item in listing["items"] or []}

        query = f"?watch=true&resourceVersion={listing['metadata']['resourceVersion']}"
        with closing(self.send("GET", path + query)) as connection:
            for event in map(json.loads, connection.getresponse()):
                if event.get("type") in ("ADDED", "MODIFIED"):
                    objects[key_of(event["object"])] = event["object"]
                elif event.get("type") == "DELETED":
                    objects.pop(key_of(event["object"]), None)


def key_of(item: Json) -> tuple[str, str]:
    return item["metadata"]["namespace"], item["metadata"]["name"]


def start(program: str, **options: object) -> subprocess.Popen[bytes]:
    flags = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
    with open(DIRECTORY / f"{program}.log", "w") as log:
        return subprocess.Popen([TOOLS / program, *flags], stdout=log, stderr=log, start_new_session=True)
