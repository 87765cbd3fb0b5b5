"""Connects `roost mirror` to the real API server with kubeconfig files in the styles of common tools."""

import base64
import shlex
import subprocess
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from control_plane import DIRECTORY, PORT
from release import Release
from support import WORK, failure_of, issue_certificate, run, wait_until

FILES = WORK / "kubeconfigs"
CONFIG = FILES / "config"
MIRROR = ("mirror", "--kubernetes", f"--kubeconfig={CONFIG}", "--endpoint=127.0.0.1:8081")


def encode(file: Path, line_end: str = "") -> str:
    """Returns a file in base64, on several indented lines."""
    return f"{line_end}\n      ".join(textwrap.wrap(base64.b64encode(file.read_bytes()).decode(), 64))


def write_config(user: str, ca: Path = DIRECTORY / "ca.crt", server_name: str = "kubernetes") -> None:
    """Folds the CA like Rancher. As with kOps, the server's certificate does not contain its address."""
    folded_ca = encode(ca, "\\")
    CONFIG.write_text(f"""
current-context: test
contexts: [{{name: test, context: {{cluster: test, user: test}}}}]
clusters:
- name: test
  cluster:
    server: https://127.0.0.1:{PORT}
    tls-server-name: {server_name}
    certificate-authority-data: "{folded_ca}"
users:
- name: test
  user:
    {user}
""")


def issue_version_1_certificate() -> None:
    """Signs a request without extensions, like MicroK8s. OpenSSL 3.2 and later create version 3 instead."""
    command = shlex.split("openssl req -nodes -newkey rsa:2048 -subj /CN=admin/O=system:masters")
    request = run(*command, "-keyout", FILES / "client.key")
    run("openssl", "x509", "-req", "-CA", DIRECTORY / "ca.crt", "-CAkey", DIRECTORY / "ca.key",
        "-out", FILES / "client.crt", stdin=request)


@contextmanager
def running(*args: str) -> Iterator[Callable[[str], object]]:
    """Runs `roost` during the block, and yields a function that waits for a text in its output."""
    log = FILES / f"{args[0]}.log"
    with log.open("w") as output, subprocess.Popen(["roost", *args], stdout=output, stderr=output) as process:
        try:
            yield lambda text: wait_until(f"roost {args[0]} prints {text!r}", lambda: text in log.read_text())
        except AssertionError:
            print(log.read_text())
            raise
        finally:
            process.terminate()


def the_mirror_accepts_the_kubeconfig_files_of_common_tools(release: Release) -> None:
    # The API server knows nothing about this CA and its key.
    issue_certificate(FILES, ["DNS:kubernetes"])
    issue_version_1_certificate()
    certificate = f"client-key: client.key\n    client-certificate-data: |\n      {encode(FILES / 'client.crt')}"
    token = f"token: {release.api.token}"

    write_config(certificate.replace("client.key", "ca.key"))
    assert "does not match the certificate" in failure_of("roost", *MIRROR)

    with running("dev", "--nodes=1", "--base-port=8081", f"--dir={FILES}/dev"):
        for write_mistake, error, user in [
            (lambda: write_config("token: expired"), "401", certificate),
            (lambda: write_config(token, ca=FILES / "ca.crt"), "CA into the kubeconfig file", token),
            (lambda: write_config(token, server_name="other"), "not valid for other", token),
        ]:
            write_mistake()
            with running(*MIRROR) as wait_for_output:
                wait_for_output(error)
                write_config(user)
                run("kubectl", f"--kubeconfig={CONFIG}", "get", "namespaces")
                wait_for_output("current: ")
