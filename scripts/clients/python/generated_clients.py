"""Clients that openapi-generator makes from /openapi.json, against a node that requires logins."""

import importlib
import json
import pathlib
import subprocess
import sys
import unittest

import openapi_generator_cli
import requests
from dev_cluster import DevCluster
from suite import PATIENCE_S, main

GENERATOR = pathlib.Path(openapi_generator_cli.__file__).with_name("openapi-generator.jar")
JAVA_PROGRAM = pathlib.Path(__file__).resolve().parent.parent / "openapi/GeneratedClient.java"
JARS = ("httpclient5", "httpcore5", "httpcore5-h2", "jsr305", "geronimo-annotation-1.3-spec")
# These programs are too short for the optimizing compiler to pay off.
JVM_OPTIONS = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
DATA = b"hi\xff"


class GeneratedClients(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cluster = DevCluster(1, "--secure", "--strict")
        cls.addClassCleanup(cluster.stop)
        cls.dir = pathlib.Path(cluster.dir.name)
        cls.url = cluster.ready["endpoints"][0]
        cls.ca = cluster.ready["ca"]
        cls.user, cls.password = cluster.ready["auth"].split(":")
        (cls.dir / "openapi.json").write_bytes(cls.request("GET", "/openapi.json").content)

    @classmethod
    def request(cls, method: str, path: str, **options: object) -> requests.Response:
        login = (cls.user, cls.password)
        response = requests.request(method, cls.url + path, auth=login, verify=cls.ca, timeout=PATIENCE_S, **options)
        response.raise_for_status()
        return response

    def execute(self, *command: str | pathlib.Path) -> None:
        result = subprocess.run(command, cwd=self.dir, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, 0, result.stdout[-2000:] + result.stderr)

    def generate(self, language: str, *options: str) -> None:
        only_code = "--global-property=apiTests=false,modelTests=false,apiDocs=false,modelDocs=false"
        arguments = ["generate", "-i", "openapi.json", "-g", language, "-o", language, only_code, *options]
        self.execute("java", *JVM_OPTIONS, "-jar", GENERATOR, *arguments)

    def test_python_logs_in_writes_bytes_registers_looks_up_and_locks(self) -> None:
        self.generate("python")
        sys.path.insert(0, str(self.dir / "python"))
        api = importlib.import_module("openapi_client")

        configuration = api.Configuration(self.url, username=self.user, password=self.password, ssl_ca_cert=self.ca)
        client = api.ApiClient(configuration)
        self.assertEqual(len(api.ClusterApi(client).get_cluster().members), 1)

        znodes = api.ZnodesApi(client)
        znodes.multi(api.Multi(ops=[api.Op(op="create", path="/python"), api.Op(op="set", path="/python", data="hi")]))
        self.assertEqual(znodes.get_znode("python").data, "hi")
        znodes.create_znode("python/bytes", DATA)
        self.assertEqual(self.request("GET", "/v1/znodes/python/bytes?raw=true").content, DATA)

        session = api.SessionsApi(client).open_session(api.OpenSession(timeout_ms=60_000))
        services = api.ServicesApi(client)
        services.register_provider("python", session.token, api.Registration(host="127.0.0.1", port=80))
        self.assertEqual(services.get_service("python").providers[0].port, 80)
        self.assertEqual(services.get_service("python", since=0).upsert[0].port, 80)

        self.assertGreater(api.LocksApi(client).acquire_lock("python/lock", session.token, DATA).token, 0)

    def test_java_logs_in_writes_bytes_registers_looks_up_and_locks(self) -> None:
        self.generate("java", "--library=apache-httpclient", "--additional-properties=openApiNullable=false")

        # The generator's jar contains the modules of Jackson that Debian lacks.
        classes = ":".join(["classes", *(f"/usr/share/java/{jar}.jar" for jar in JARS), str(GENERATOR)])
        javac = ["javac", *(f"-J{option}" for option in JVM_OPTIONS), "-encoding", "UTF-8", "-proc:none"]
        self.execute(*javac, "-d", "classes", "-cp", classes, "-sourcepath", "java/src/main/java", JAVA_PROGRAM)

        self.execute("keytool", "-importcert", "-noprompt", "-file", self.ca, "-keystore", "ca", "-storepass", "public")
        java = ["java", *JVM_OPTIONS, "-Djavax.net.ssl.trustStore=ca", "-Djavax.net.ssl.trustStorePassword=public"]
        self.execute(*java, "-cp", classes, "GeneratedClient", self.url, self.user, self.password)

    def test_requests_decodes_a_stream_as_utf8(self) -> None:
        text = "Zürich 公共"
        self.request("POST", "/v1/znodes/city", data=text.encode())

        with self.request("GET", "/v1/znodes/city?watch=true", stream=True) as stream:
            line = next(line for line in stream.iter_lines(decode_unicode=True) if line.startswith("data: "))
        self.assertEqual(json.loads(line.removeprefix("data: "))["watches"][0]["znodes"][0]["data"], text)


if __name__ == "__main__":
    main()
