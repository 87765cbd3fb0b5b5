"""Provides the volumes of a pod as directories."""

import base64
import json
import os
import tempfile
from pathlib import Path

from control_plane import ControlPlane
from support import WORK, Json, run


class Volumes:
    def __init__(self, api: ControlPlane, pod: Json, directory: Path) -> None:
        self.api = api
        self.spec = pod["spec"]
        self.namespace = pod["metadata"]["namespace"]
        self.directory = directory
        self.group = self.spec["securityContext"].get("fsGroup", 0)
        self.paths: dict[str, Path] = {}
        self.contents: dict[str, dict[str, bytes]] = {}
        self.token = b""

    def has_claims(self) -> bool:
        """Returns whether the scheduler would find all the claims that the pod needs."""
        claims = [self.claim(volume) for volume in self.spec.get("volumes", []) if "persistentVolumeClaim" in volume]
        return all(claim and "deletionTimestamp" not in claim["metadata"] for claim in claims)

    def claim(self, volume: Json) -> Json | None:
        return self.api.get("persistentvolumeclaims", self.namespace, volume["persistentVolumeClaim"]["claimName"])

    def update(self) -> bool:
        """Creates or refreshes all volumes. Returns False if an object or a key is missing."""
        try:
            for volume in self.spec.get("volumes", []):
                if volume["name"] not in self.paths:
                    self.paths[volume["name"]] = self.create(volume)
                for kind in volume.keys() & {"projected", "secret", "configMap"}:
                    sources = volume[kind].get("sources", [{kind: volume[kind]}])
                    self.project(volume["name"], sources, volume[kind]["defaultMode"])
        except (KeyError, OSError):
            return False
        return True

    def create(self, volume: Json) -> Path:
        path = self.directory / f"volume-{volume['name']}"
        size = "16Mi"
        if "persistentVolumeClaim" in volume:
            claim = self.claim(volume) or {}
            path = WORK / "claims" / claim["metadata"]["uid"]
            size = claim["spec"]["resources"]["requests"]["storage"]

        # As with most storage drivers, the volume's root belongs to root, and everyone can read it.
        if not path.exists():
            path.mkdir(parents=True)
            run("mount", "-t", "tmpfs", "-o", f"size={size.rstrip('i')},mode=2775,gid={self.group}", "tmpfs", path)
            if "persistentVolumeClaim" in volume:
                (path / "lost+found").mkdir(mode=0o700)
        return path

    def project(self, name: str, sources: list[Json], mode: int) -> None:
        files = {path: content for source in sources for path, content in self.read(source).items()}
        if files == self.contents.get(name):
            return
        self.contents[name] = files

        # Like the kubelet, replace all files together by switching one link.
        volume = self.paths[name]
        version = Path(tempfile.mkdtemp(prefix="..", dir=volume))
        version.chmod(0o2755)
        for path, content in files.items():
            (version / path).write_bytes(content)
            (version / path).chmod(mode)
            if not (volume / path).is_symlink():
                (volume / path).symlink_to(f"..data/{path}")
        (volume / "..new").symlink_to(version.name)
        os.replace(volume / "..new", volume / "..data")

    def read(self, source: Json) -> dict[str, bytes]:
        [(kind, reference)] = source.items()
        if kind == "downwardAPI":
            return {"namespace": self.namespace.encode()}
        if kind == "serviceAccountToken":
            self.token = self.token or self.request_token()
            return {reference["path"]: self.token}

        name = reference.get("name") or reference["secretName"]
        data = (self.api.get(f"{kind.lower()}s", self.namespace, name) or {}).get("data", {})
        items = reference.get("items") or [{"key": key, "path": key} for key in data]
        if reference.get("optional"):
            items = [item for item in items if item["key"] in data]
        elif not data:
            raise KeyError(name)

        decode = base64.b64decode if kind == "secret" else str.encode
        return {item["path"]: decode(data[item["key"]]) for item in items}

    def request_token(self) -> bytes:
        path = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{self.spec['serviceAccountName']}/token"
        return json.loads(self.api.request("POST", path, {"spec": {}}))["status"]["token"].encode()
