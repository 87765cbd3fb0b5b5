"""Clients that openapi-generator makes from /openapi.json, against a node that requires logins."""

import importlib
import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
import unittest

import openapi_generator_cli
import requests
from dev_cluster import DevCluster
from suite import PATIENCE_S, main

GENERATOR = pathlib.Path(openapi_generator_cli.__file__).with_name("openapi-generator.jar")
PROGRAMS = pathlib.Path(__file__).resolve().parent.parent / "openapi"
MANUAL = PROGRAMS.parents[2] / "docs/guides/HTTP.md"
GO = pathlib.Path(os.environ["work"]) / "go/bin/go"
# With these, the standard library is already compiled.
GO_SETTINGS = PROGRAMS.parent / "go/settings.sh"
JARS = ("httpclient5", "httpcore5", "httpcore5-h2", "jsr305", "geronimo-annotation-1.3-spec")
# These programs are too short for the optimizing compiler to pay off.
JVM_OPTIONS = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
DATA = b"hi\xff"


def manual_arguments(language: str) -> list[str]:
    """Returns the arguments of the manual's command for a language."""
    text = MANUAL.read_text().replace("\\\n", "")
    [arguments] = re.findall(rf"^openapi-generator-cli (.* -g {language} .*)$", text, re.MULTILINE)
    return shlex.split(arguments)


class GeneratedClients(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cluster = DevCluster(1, "--secure", "--strict")
        cls.addClassCleanup(cluster.stop)
        cls.root = pathlib.Path(cluster.dir.name)
        cls.url = cluster.ready["endpoints"][0]
        cls.ca = cluster.ready["ca"]
        cls.user, cls.password = cluster.ready["auth"].split(":")

    def setUp(self) -> None:
        self.dir = self.root / self._testMethodName
        self.dir.mkdir()

        # The clients come from a document like that of an earlier release, so responses have fields that they lack.
        self.document = self.request("GET", "/openapi.json").json()
        self.schemas = self.document["components"]["schemas"]
        del self.schemas["Cluster"]["properties"]["feature_level"]
        del self.schemas["Stat"]["properties"]["num_children"]
        self.schemas["Stat"]["required"].remove("num_children")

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
        (self.dir / "openapi.json").write_text(json.dumps(self.document))
        self.execute("java", *JVM_OPTIONS, "-jar", GENERATOR, *manual_arguments(language), *options)

    def forget_strict_mode(self) -> None:
        """Makes the mode of the cluster a value that the client does not know."""
        self.schemas["ClusterMode"]["enum"].remove("strict")

    def run_java(self, libraries: list[str], name: str) -> None:
        """Compiles and runs the Java program, which uses `name` for its znodes and its service."""
        classes = ":".join(["classes", *libraries])
        javac = ["javac", *(f"-J{option}" for option in JVM_OPTIONS), "-encoding", "UTF-8", "-proc:none"]
        sources = ["-sourcepath", "roost-client/src/main/java", PROGRAMS / "GeneratedClient.java"]
        self.execute(*javac, "-d", "classes", "-cp", classes, *sources)

        self.execute("keytool", "-importcert", "-noprompt", "-file", self.ca, "-keystore", "ca", "-storepass", "public")
        java = ["java", *JVM_OPTIONS, "-Djavax.net.ssl.trustStore=ca", "-Djavax.net.ssl.trustStorePassword=public"]
        self.execute(*java, "-cp", classes, "GeneratedClient", self.url, self.user, self.password, name)

    def test_python_logs_in_writes_bytes_registers_looks_up_and_locks(self) -> None:
        self.generate("python")
        sys.path.insert(0, str(self.dir / "roost-client"))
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

    def test_go_logs_in_writes_bytes_registers_looks_up_and_locks(self) -> None:
        self.forget_strict_mode()
        self.execute(GO, "mod", "init", "application")
        self.generate("go")

        shutil.copy(PROGRAMS / "main.go", self.dir)
        self.execute("bash", "-c", '. "$0" && "$1" build', GO_SETTINGS, GO)
        self.execute("env", f"SSL_CERT_FILE={self.ca}", "./application", self.url, self.user, self.password)

    def test_java_logs_in_writes_bytes_registers_looks_up_and_locks(self) -> None:
        self.forget_strict_mode()
        self.generate("java")

        maven = ["mvn", "--batch-mode", "--quiet", "--file", "roost-client/pom.xml"]
        self.execute(*maven, "dependency:copy-dependencies", "-DincludeScope=compile")
        self.run_java(["roost-client/target/dependency/*"], "okhttp")

    def test_java_does_the_same_with_apache_httpclient(self) -> None:
        self.forget_strict_mode()
        self.generate("java", "--library=apache-httpclient", "--additional-properties=openApiNullable=false")

        # The generator's jar contains the modules of Jackson that Debian lacks.
        self.run_java([*(f"/usr/share/java/{jar}.jar" for jar in JARS), str(GENERATOR)], "apache")

    def test_requests_decodes_a_stream_as_utf8(self) -> None:
        text = "Zürich 公共"
        self.request("POST", "/v1/znodes/city", data=text.encode())

        with self.request("GET", "/v1/znodes/city?watch=true", stream=True) as stream:
            line = next(line for line in stream.iter_lines(decode_unicode=True) if line.startswith("data: "))
        self.assertEqual(json.loads(line.removeprefix("data: "))["watches"][0]["znodes"][0]["data"], text)


if __name__ == "__main__":
    main()
