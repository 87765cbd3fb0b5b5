"""examples/dubbo, with both registries and each kind of discovery.

The grants and TLS options of a secured cluster are read from the manual, so that the week runs what it prints.
"""

import re
import shutil
import socket
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass

from .application import Application
from .cluster import Cluster
from .complaints import LOST_NACOS, LOST_ZOOKEEPER
from .deployment import Deployment
from .process import ROOT, WORK, Command, environment_with

EXAMPLE = ROOT / "examples/dubbo"
BUILD = WORK / "dubbo"
LIBRARIES = BUILD / "target/dependency/*"
SMALL_JVM = ("-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
TIMEOUT_MS = 60_000

DISCOVERY_OPTIONS = {
    "default": (),
    "xml": (),
    "interface": (
        "-Ddubbo.application.register-mode=interface",
        "-Ddubbo.application.service-discovery.migration=FORCE_INTERFACE",
        "-Ddubbo.provider.weight=100",
    ),
    "application": (
        "-Ddubbo.application.register-mode=instance",
        "-Ddubbo.application.service-discovery.migration=FORCE_APPLICATION",
    ),
}

TEST_OPTIONS = (
    # This shortens the start of each JVM.
    "-Xverify:none",
    # Retries would hide the calls that go to a stopped provider.
    "-Ddubbo.consumer.retries=0",
    # Speed is not under test, and these timeouts include the time in which a new JVM loads its classes.
    f"-Ddubbo.consumer.timeout={TIMEOUT_MS}",
    f"-Ddubbo.application.metadata.proxy.delay={TIMEOUT_MS}",
    f"-Dnacos.remote.client.grpc.server.check.timeout={TIMEOUT_MS}",
    # The week expects equal weights, but a new provider's weight would rise over ten minutes.
    "-Ddubbo.provider.warmup=0",
    # The Nacos client would otherwise keep its complaints in files of its own.
    "-Dnacos.logging.default.config.enabled=false",
    # Dubbo registers 127.0.0.1 only if it finds no other address, by interface or by host name.
    "-Ddubbo.network.interface.ignored=.*",
    "-Djdk.net.hosts.file=dubbo-hosts",
)

# What Dubbo and its clients log about their own situation.
NO_PROVIDER = r"No provider available|Received url with EMPTY protocol|Received empty url (address )?list"
# Two providers that start together compete to publish their interface's mapping.
SAME_MAPPING = r"ZNode /dubbo/mapping/\S+ already exists|publishConfigCas failed|/nacos/mapping/\S+ does not match"
PROVIDER_GONE = r" Netty\w+: .*(Failed to connect|Channel error|has exception)|ReconnectTimerTask: .*Fail to connect"
FAILED_CALL = (
    r" (AsyncRpcResult|FilterChainBuilder\S+|DefaultFuture|ReferenceCountInvokerWrapper|InvokerInvocationHandler): "
)
# A provider that shuts down still receives events for the watches and services that it has closed.
SHUTTING_DOWN = (
    r"-provider-\d+: .*(NodeCache: $|exporterMap can not be null|unregister shutdown hook failed"
    r"|Wait global executor service terminated)"
)
HARMLESS = (
    r"MeterRegistry: This \w+ has been already registered|keyStore.location not specified"
    # A consumer mistakes every change of a rule, such as a drain, for an empty list of providers.
    r"|no EMPTY protocol set, trigger empty protection"
    # On Nacos, a provider subscribes to rules, and finds none in each list of its own interface.
    r"|-provider-\d+: .*Received empty url address list|Duplicate subscribe"
    # A busy machine can take longer for a first connection than Dubbo's 3 s. Dubbo then tries again.
    r"|Client-side .*timeout|ignore and retry later"
)
RECONNECTING = {
    "zookeeper": (
        rf"{LOST_ZOOKEEPER}|Failed to execute task retry|Curator zookeeper (conn|sess)|Ignore empty notify urls"
        r"|New session created|Trying to (fetch|re-register)|will be deleted from registry soon"
        # Curator recreates its znode when it reconnects, which both providers can do at the same moment.
        r"|Received empty url list"
    ),
    "nacos": (
        rf"{LOST_NACOS}|Execute listen config change error|Failed to request nacos naming server"
        r"|failed to update serviceName|DefaultPromise: .*grpc|\[NA\] failed to request"
    ),
}


@dataclass(frozen=True)
class Variant:
    registry: str
    style: str

    @property
    def name(self) -> str:
        return f"dubbo_{self.registry}_{self.style}"

    def rename(self, text: str) -> str:
        """Gives the variant its own application and interface, so that it can share a cluster with the others."""
        return text.replace("greeter", self.name)


def variants(is_long: bool) -> list[Variant]:
    if is_long:
        return [Variant(registry, style) for registry in ("zookeeper", "nacos") for style in DISCOVERY_OPTIONS]

    # These two cover both registries and both kinds of discovery.
    return [Variant("zookeeper", "interface"), Variant("nacos", "default")]


def build(is_long: bool) -> None:
    """Builds one jar with a renamed copy of the example for every variant, which costs little more than one copy."""
    files = {"pom.xml": (EXAMPLE / "pom.xml").read_text()}
    for source in (EXAMPLE / "src/main").rglob("*.*"):
        path = str(source.relative_to(EXAMPLE)).replace("src/main/resources", "greeter")
        files |= {each.rename(path): each.rename(source.read_text()) for each in variants(is_long=True)}

    is_current = all((BUILD / path).exists() and (BUILD / path).read_text() == text for path, text in files.items())
    if is_current and (BUILD / "complete").exists():
        return

    shutil.rmtree(BUILD, ignore_errors=True)
    for path, text in files.items():
        (BUILD / path).parent.mkdir(parents=True, exist_ok=True)
        (BUILD / path).write_text(text)

    environment = environment_with({"MAVEN_OPTS": " ".join(SMALL_JVM)})
    subprocess.run(["mvn", "--batch-mode", "--quiet", "package"], cwd=BUILD, env=environment, check=True)
    (BUILD / "complete").touch()


def applications(cluster: Cluster, is_long: bool) -> list[Application]:
    shutil.copy(cluster.ca, cluster.directory)
    (cluster.directory / "dubbo-hosts").write_text(f"127.0.0.1 localhost {socket.gethostname()}\n")

    return [Dubbo(cluster, variant) for variant in variants(is_long)]


def manual_section(variant: Variant) -> str:
    page = (ROOT / f"docs/compatibility/{variant.registry.upper()}.md").read_text()
    section = page.split("\n## Dubbo\n")[1].split("\n#")[0]

    # With a shared group, the grants on one page could hide a gap in those on the other.
    return variant.rename(re.sub(r"(group[ :])dubbo", r"\1greeter", section))


class Dubbo(Application):
    health_path = "/health"
    # The manual's pause between one provider's restart and the next drain.
    pause_s = 10.0
    is_drained_during_restart = True

    def __init__(self, cluster: Cluster, variant: Variant) -> None:
        interface = f"com.example.{variant.name}.Greeter"
        if variant.registry == "zookeeper":
            # The service of an interface includes the applications that provide it.
            service = interface
        else:
            service = f"providers:{interface}::" if variant.style == "interface" else variant.name

        super().__init__(cluster, variant.name, service)
        self.variant = variant
        self.is_unlisted_on_reconnect = variant.registry == "zookeeper" and variant.style != "interface"
        self._manual = manual_section(variant)
        self._passwords: dict[str, str] = {}

        if cluster.is_secured:
            self._create_users()

    def _create_users(self) -> None:
        for command in re.findall(r"(?m)^ +roost (access .*)", self._manual):
            output = self.cluster.roost(command)
            if command.startswith("access user"):
                user, password = output.strip().split(":")
                self._passwords[user] = password

    def provider(self, port: int) -> Command:
        return self._command("provider", self.name, port)

    def consumer(self, port: int) -> Command:
        return self._command("consumer", f"{self.name}-consumer", port)

    def expected_complaints(self) -> Mapping[str, str]:
        return {
            "*": HARMLESS,
            "start": f"{NO_PROVIDER}|{SAME_MAPPING}",
            "leader": RECONNECTING[self.variant.registry],
            "deploy": f"{SHUTTING_DOWN}|{PROVIDER_GONE}",
            "kill": f"{PROVIDER_GONE}|{FAILED_CALL}",
        }

    def check_features(self, deployment: Deployment) -> None:
        """Consumers follow an overridden weight. Providers also read the rule, and must not register a new URL."""
        idle, busy = deployment.ports
        paths = self._registered_paths()

        instance = f"--service {self.service} --ip 127.0.0.1:{idle}"
        self.cluster.roost(f"override set {self.name} {instance} --weight 0 --reason test")
        deployment.wait_until_only_called(busy)
        assert self._registered_paths() == paths, "a provider has registered again"

        self.cluster.roost(f"override rm {self.name} --reason test")
        deployment.wait_until_all_are_called()

    def _registered_paths(self) -> set[str]:
        return {instance["path"] for instance in self.cluster.instances(self.service)}

    def _registry_address(self) -> str:
        nodes = self.cluster.addresses("zk" if self.variant.registry == "zookeeper" else "nacos")
        if self.variant.registry == "nacos" and not self.cluster.is_secured:
            return f"nacos://{nodes[0]}?backup={','.join(nodes[1:])}"

        [address] = re.findall(r"dubbo.registry.address=(.*)", self._manual)
        return re.sub(r"roost-(\d):\d+", lambda node: nodes[int(node[1]) - 1], address)

    def _security_options(self, user: str) -> list[str]:
        options = re.findall(r"(?m)^ +(-D\S+)$", self._manual)
        password = self._passwords[user]
        if self.variant.registry == "nacos":
            return [*options, f"-Ddubbo.registry.username={user}", f"-Ddubbo.registry.password={password}"]

        [login] = re.findall(r"(?s)Client \{.*?\};", self._manual)
        file = self.cluster.directory / f"{user}.jaas"
        file.write_text(login.replace("NAME", user).replace("PASSWORD", password))
        return [option.replace("jaas.conf", file.name) for option in options]

    def _command(self, role: str, user: str, port: int) -> Command:
        # Dubbo and Nacos keep caches in the home directory, which no other process should find.
        options = [*SMALL_JVM, *TEST_OPTIONS, f"-Duser.home={self.cluster.directory}/home-{port}"]
        options += DISCOVERY_OPTIONS[self.variant.style]
        if self.cluster.is_secured:
            options += self._security_options(user)

        package = f"com.example.{self.name}"
        is_xml = self.variant.style == "xml"
        main = [f"{package}.XmlApplication", f"{role}.xml"] if is_xml else [f"{package}.{role}.{role.title()}"]
        class_path = f"{LIBRARIES}:{BUILD}/target/greeter.jar:{BUILD / self.name}"
        return Command(["java", *options, "-cp", class_path, *main], {"PORT": port, "REGISTRY": self._registry_address()})
