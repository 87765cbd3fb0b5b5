"""Runs a container's command as the first process of its own namespaces, on a read-only root.

The root holds this machine's /usr in place of the image's, and the binary that the image's tag selects.
"""

import os
import re
import shlex
import subprocess
from contextlib import suppress
from pathlib import Path

from control_plane import PORT
from network import resolver_configuration
from support import WORK, Json, gateway_for


class Container:
    def __init__(self, pod: Json, spec: Json, address: str, directory: Path, volumes: dict[str, Path]) -> None:
        root = directory / f"root-{spec['name']}"
        tag = spec["image"].rpartition(":")[2]
        image = WORK / "images" / (tag if (WORK / "images" / tag).exists() else "current")
        mounts = [(Path("/usr"), "/usr", True), (image, "/image", True), (WORK / "dev", "/dev", False)]
        for mount in spec.get("volumeMounts", []):
            mounts.append((volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False)))
        if not root.exists():
            resolver = resolver_configuration(pod["metadata"]["namespace"], gateway_for(address))
            create_root(root, resolver, [target for _, target, _ in mounts])

        variables = environment(pod, spec, address)
        security = pod["spec"]["securityContext"]
        user = f"{security.get('runAsUser', 10001)}:{security.get('runAsGroup', 10001)}"
        enter = ["chroot", f"--userspec={user}", f"--groups={security.get('fsGroup', '')}", str(root), "env", "-i"]
        enter += [f"{name}={value}" for name, value in variables.items()]
        command = [expand(word, variables) for word in spec.get("command", ["roost"]) + spec.get("args", [])]

        # The shell still sees the test's /proc, so it can record the process id that the test must use.
        self.pid_file = directory / "pid"
        self.pid_file.unlink(missing_ok=True)
        script = [f"read -r pid _ </proc/self/stat; echo $pid >{self.pid_file}", f"mount --bind -o ro {root} {root}"]
        for source, target, is_read_only in mounts:
            script.append(f"mount --rbind -o {'ro' if is_read_only else 'rw'} {source} {root}{target}")
        script += [f"mount -t proc proc {root}/proc", f"exec {shlex.join(enter + command)}"]

        self.exec_file = directory / "exec"
        self.exec_file.write_text(f'exec nsenter -t "$(cat {self.pid_file})" -m -n -p {shlex.join(enter)} "$@"\n')

        # A container's user owns its standard streams, and can therefore open them again.
        log = directory / "log"
        os.chown(log, int(user.split(":")[0]), -1)
        isolate = ["nsenter", f"--net=/run/netns/{address}", "unshare", "--mount", "--pid", "--fork", "--kill-child"]
        self.process = start([*isolate, "sh", "-ec", "\n".join(script)], log)

    def is_running(self) -> bool:
        return self.process.poll() is None

    def run_hook(self, command: list[str]) -> subprocess.Popen[bytes]:
        # The output of a hook does not appear in the container's log.
        return start(["sh", str(self.exec_file), *command], Path(os.devnull))

    def send(self, signal: int) -> None:
        # The process may have exited, or may not have written its id yet.
        with suppress(OSError, ValueError):
            if self.is_running():
                os.kill(int(self.pid_file.read_text()), signal)


def start(command: list[str], log: Path) -> subprocess.Popen[bytes]:
    with open(log, "a") as file:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True)


def create_root(root: Path, resolver: str, mount_points: list[str]) -> None:
    for path in ["/proc", "/tmp", "/etc/alternatives", *mount_points]:
        (root / path.lstrip("/")).mkdir(parents=True, exist_ok=True)
    for name in ["bin", "sbin", "lib", "lib64"]:
        (root / name).symlink_to(f"usr/{name}")

    # The image is based on Debian, whose minimal installation has this awk.
    (root / "etc/alternatives/awk").symlink_to("/usr/bin/mawk")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n::1 localhost\n")
    (root / "etc/nsswitch.conf").write_text("hosts: files dns\n")
    (root / "etc/resolv.conf").write_text(resolver)


def environment(pod: Json, spec: Json, address: str) -> dict[str, str]:
    metadata = pod["metadata"]
    fields = {f"metadata.labels['{name}']": value for name, value in metadata.get("labels", {}).items()}
    fields |= {"metadata.name": metadata["name"], "metadata.namespace": metadata["namespace"], "status.podIP": address}

    variables = {
        "PATH": "/image:/usr/bin",
        "HOSTNAME": metadata["name"],
        "KUBERNETES_SERVICE_HOST": gateway_for(address),
        "KUBERNETES_SERVICE_PORT": str(PORT),
    }
    for variable in spec.get("env", []):
        if "valueFrom" in variable:
            variables[variable["name"]] = fields.get(variable["valueFrom"]["fieldRef"]["fieldPath"], "")
        else:
            variables[variable["name"]] = expand(variable.get("value", ""), variables)
    return variables


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces $(NAME) if the variable is defined, and $$ with $."""
    return re.sub(r"\$\$|\$\(([^)]*)\)", lambda match: variables.get(match[1], match[0]) if match[1] else "$", text)
