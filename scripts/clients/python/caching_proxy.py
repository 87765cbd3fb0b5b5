"""nginx with the cache settings of docs/guides/HTTP.md, in front of a node that stops."""

import os
import pathlib
import re
import subprocess
import tempfile
import unittest

import requests
from dev_cluster import DevCluster
from suite import PATIENCE_S, main, wait_for

NGINX = pathlib.Path(os.environ["work"]) / "nginx/usr/sbin/nginx"
PAGE = pathlib.Path(__file__).parents[3] / "docs/guides/HTTP.md"
(CACHE_SETTINGS,) = re.findall(r"^```nginx\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)

# Each request has the offset of its protocol's port.
LISTS = [(0, "/v1/services/web"), (20, "/eureka/apps"), (30, "/v1/health/service/web")]
SECRETS = [
    (0, "/v1/znodes/password"),
    (50, "/nacos/v1/cs/configs?group=app&dataId=password"),
    (50, "/nacos/v1/cs/configs?group=app&dataId=*&search=blur"),
]
# The proxy's port for a protocol is this much higher than the node's.
PROXY_OFFSET = 9


class CachingProxy(unittest.TestCase):
    def start_nginx(self, base: int) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)

        servers = [
            f"server {{ listen 127.0.0.1:{port + PROXY_OFFSET}; location / {{ proxy_pass http://127.0.0.1:{port}; }} }}"
            for port in {base + offset for offset, _ in LISTS + SECRETS}
        ]
        paths = [f"{kind}_temp_path {kind};" for kind in ("client_body", "fastcgi", "proxy", "scgi", "uwsgi")]
        http = "\n".join(["access_log off;", CACHE_SETTINGS.replace("/var/cache/nginx/", ""), *paths, *servers])
        config = pathlib.Path(directory.name) / "nginx.conf"
        config.write_text(f"daemon off; master_process off; user root; pid pid; events {{}} http {{ {http} }}")

        nginx = subprocess.Popen([NGINX, "-p", directory.name, "-c", config, "-e", "error.log"])
        self.addCleanup(nginx.wait, PATIENCE_S)
        self.addCleanup(nginx.terminate)
        wait_for((pathlib.Path(directory.name) / "pid").exists, "nginx listens")

    def test_nginx_serves_lists_but_no_secrets_during_an_outage(self) -> None:
        cluster = DevCluster(1, "--strict")
        self.addCleanup(cluster.stop)
        base = cluster.ports.base
        self.start_nginx(base)

        for method, path, data in [
            ("POST", "znodes/services/web/providers/a?parents=true", '{"host": "192.0.2.1", "port": 80}'),
            ("POST", "znodes/password", "sesame"),
            ("PUT", "key?store=nacos&key=app/password", "sesame"),
        ]:
            url = f"http://127.0.0.1:{base}/v1/{path}"
            requests.request(method, url, data=data, timeout=PATIENCE_S).raise_for_status()

        def read(offset: int, path: str) -> requests.Response:
            return requests.get(f"http://127.0.0.1:{base + offset + PROXY_OFFSET}{path}", timeout=PATIENCE_S)

        for request in LISTS:
            self.assertIn("192.0.2.1", read(*request).text, request)
        for request in SECRETS:
            self.assertIn("sesame", read(*request).text, request)

        # A browser does not get the list that another client has left in the cache.
        def read_as(agent: str) -> str:
            url = f"http://127.0.0.1:{base + PROXY_OFFSET}/v1/services/web"
            return requests.get(url, headers={"User-Agent": agent}, timeout=PATIENCE_S).text

        read_as("curl")
        url = f"http://127.0.0.1:{base}/v1/znodes/services/web/providers/b"
        requests.post(url, json={"host": "192.0.2.2", "port": 80}, timeout=PATIENCE_S).raise_for_status()
        self.assertIn("192.0.2.2", read_as("Mozilla/5.0"))

        cluster.process.terminate()
        cluster.process.wait(PATIENCE_S)
        self.assertEqual([read(*request).status_code for request in LISTS], [200] * len(LISTS))
        self.assertEqual([read(*request).status_code for request in SECRETS], [502] * len(SECRETS))


if __name__ == "__main__":
    main()
