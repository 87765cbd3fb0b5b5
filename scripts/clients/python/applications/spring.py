"""examples/spring with each registry.

On an open cluster, an application runs with the example's profile. On a secured one, it runs with the manual's setup.
"""

import json
from collections.abc import Mapping

from .application import Application
from .cluster import NODES, Cluster
from .complaints import LOST_NACOS, LOST_ZOOKEEPER
from .deployment import Deployment
from .load import get
from .process import Command
from .spring_build import CURRENT_TRAIN, TRAINS, Build
from .spring_manual import ManualSetup

# With Spring's defaults, which the long week keeps, every change takes up to a minute to reach a consumer.
SHORT_TIMERS = {
    "spring.cloud.loadbalancer.cache.ttl": "2s",
    "eureka.client.registry-fetch-interval-seconds": 5,
    "eureka.instance.lease-renewal-interval-in-seconds": 5,
    "eureka.instance.lease-expiration-duration-in-seconds": 30,
}

NO_PROVIDER = r"No servers available for service|No instances available for|Unable to find instance for"
FAILED_LOOKUP = r"occurred while retrieving instances"
FAILED_HEALTH = r"[Hh]ealth check failed|DiscoveryClientHealthIndicator"
# A missing client certificate, and a slow health endpoint on a busy machine.
HARMLESS = r"keyStore.location not specified|took \d+ms to respond"
# A provider interrupts its own background tasks when it shuts down. The older Alibaba starter closes its client twice.
SHUTDOWN = (
    r"task supervisor shutting down|Request was interrupted"
    r"|NotifyCenter +: Event listener exception|NacosGracefulShutdownDelegate|'close' on bean with name 'nacosService"
)
DEAD_PROVIDER = r"I/O error on GET request for \"http://[^/]*/hello"


class Spring(Application):
    health_path = "/actuator/health"
    # The name of the Maven profile and of the Spring profile.
    registry: str
    # Matches what the client logs when it loses a server, or when its server has no quorum.
    lost_server: str

    def __init__(self, cluster: Cluster, name: str, is_long: bool, train: str = CURRENT_TRAIN) -> None:
        super().__init__(cluster, name, service=name)
        self.is_long = is_long
        self.build = Build(self.registry, train)
        self._setups: dict[str, ManualSetup] = {}

    def manual_addresses(self) -> Mapping[str, str]:
        """Maps the addresses in the manual to those of the cluster."""
        raise NotImplementedError

    def address_properties(self) -> Mapping[str, str]:
        """Returns the properties that replace the addresses of `roost dev` in the example's profile."""
        raise NotImplementedError

    def provider(self, port: int) -> Command:
        return self._command(self.build, "provider", port)

    def consumer(self, port: int) -> Command:
        return self._command(self.build, "consumer", port)

    def _command(self, build: Build, role: str, port: int) -> Command:
        name = self.service if role == "provider" else f"{self.name}-{role}"
        properties = {"service": self.service, "spring.application.name": name}
        # A consumer without providers would otherwise print ten long stack traces per second.
        properties["logging.exception-conversion-word"] = "%ex{2}"
        if not self.is_long:
            properties |= SHORT_TIMERS

        # Tomcat and the Nacos client leave files in these directories.
        options = [f"-Duser.home={self.cluster.directory}/home-{port}", f"-Djava.io.tmpdir={self.cluster.directory}"]
        # The Nacos client would otherwise keep its complaints in files of its own.
        options.append("-Dnacos.logging.default.config.enabled=false")

        variables = {"PORT": port}
        if self.cluster.is_secured:
            setup = self._setup(name)
            properties |= {"spring.profiles.active": role, "spring.config.additional-location": setup.properties}
            options += setup.jvm_options
            variables["ROOST_PASSWORD"] = setup.password
        else:
            properties |= {"spring.profiles.active": f"{self.registry},{role}", **self.address_properties()}

        return Command([*build.java(*options), *(f"--{key}={value}" for key, value in properties.items())], variables)

    def _setup(self, name: str) -> ManualSetup:
        """Follows the manual once for each name, and reserves the service as the installation guide does."""
        if name not in self._setups:
            self._setups[name] = ManualSetup(self.cluster, f"{self.registry.upper()}.md", name, self.manual_addresses())
            rule = json.dumps({"pattern": f"service:{name}", "allow": [{"who": [f"user:{name}"]}]})
            self.cluster.roost(f"policy set admission {name} '{rule}' --reason ownership")
        return self._setups[name]

    def _node_addresses(self, listener: str, manual_port: int) -> dict[str, str]:
        return dict(zip((f"roost-{node}:{manual_port}" for node in NODES), self.cluster.addresses(listener)))

    def expected_complaints(self) -> Mapping[str, str]:
        return {
            "*": HARMLESS,
            "start": NO_PROVIDER,
            "leader": self.lost_server,
            "deploy": SHUTDOWN,
            "kill": DEAD_PROVIDER,
        }

    def skipped_steps(self) -> Mapping[str, str]:
        return {} if self.is_long else {"drain": "it waits for Spring's default timers, and the deployment drains too"}


class Eureka(Spring):
    registry = "eureka"
    lost_server = (
        r"Request execution failed with message: (I/O error|503|null)|Request execution failure with status code 503"
        r"|was unable to send heartbeat|registration failed (Retry limit|Cannot execute)|task supervisor timed out"
        r"|problem with the instance info replicator"
    )

    def manual_addresses(self) -> Mapping[str, str]:
        return self._node_addresses("eureka", 8761)

    def address_properties(self) -> Mapping[str, str]:
        urls = [f"{url}/eureka/" for url in self.cluster.urls("eureka")]
        return {"eureka.client.service-url.defaultZone": ",".join(urls)}


class Gateway(Eureka):
    consumer_build = Build("eureka,gateway")

    def consumer(self, port: int) -> Command:
        return self._command(self.consumer_build, "gateway", port)


class ZooKeeper(Spring):
    registry = "zookeeper"
    lost_server = rf"{LOST_ZOOKEEPER}|{FAILED_LOOKUP}|{FAILED_HEALTH}"
    # Curator deletes and recreates its znode whenever it reconnects.
    is_drained_during_restart = True

    def manual_addresses(self) -> Mapping[str, str]:
        return self._node_addresses("zk", 2181)

    def address_properties(self) -> Mapping[str, str]:
        return {"spring.cloud.zookeeper.connect-string": ",".join(self.cluster.addresses("zk"))}


class Consul(Spring):
    registry = "consul"
    lost_server = (
        r"ConsulAutoConfiguration +: No cluster leader|Error watching Consul CatalogServices"
        r"|Error querying consul .*(No cluster leader|I/O error|javax?\.net\.|NoHttpResponse)|Fail fast is set"
        # ConfigWatch also throws its error to the scheduler.
        rf"|Unexpected error occurred in scheduled task|{FAILED_LOOKUP}|{FAILED_HEALTH}"
    )

    def manual_addresses(self) -> Mapping[str, str]:
        host, port = self.cluster.balanced("consul").split(":")
        return {"roost.example.com": host, "8500": port}

    def address_properties(self) -> Mapping[str, str]:
        host, port = self.cluster.balanced("consul").split(":")
        return {"spring.cloud.consul.host": host, "spring.cloud.consul.port": port}

    def check_features(self, deployment: Deployment) -> None:
        """Running providers notice that a key is created, and that it changes."""
        for greeting in ("Welcome", "Greetings"):
            self._change_greeting(deployment, greeting)

    def _change_greeting(self, deployment: Deployment, greeting: str) -> None:
        self.cluster.roost(f"kv put --store consul config/{self.service}/greeting {greeting}")
        deployment.wait_for(
            lambda: all(get(port, "/hello").text.startswith(greeting) for port in deployment.ports),
            f"both providers say {greeting}",
        )


class Nacos(Spring):
    registry = "nacos"
    lost_server = rf"{LOST_NACOS}|get service name from nacos server failed"

    def manual_addresses(self) -> Mapping[str, str]:
        return self._node_addresses("nacos", 8848)

    def address_properties(self) -> Mapping[str, str]:
        return {"spring.cloud.nacos.server-addr": ",".join(self.cluster.addresses("nacos"))}


def variants(is_long: bool) -> list[tuple[type[Spring], str]]:
    """Returns the kinds of applications in the week, each with its release train."""
    if not is_long:
        return [(kind, CURRENT_TRAIN) for kind in (Eureka, ZooKeeper, Consul)]
    return [(kind, train) for train in TRAINS for kind in (Eureka, ZooKeeper, Consul, Nacos)] + [(Gateway, CURRENT_TRAIN)]


def build(is_long: bool) -> None:
    for kind, train in variants(is_long):
        Build(kind.registry, train).update()
    if is_long:
        Gateway.consumer_build.update()


def applications(cluster: Cluster, is_long: bool) -> list[Application]:
    return [kind(cluster, f"spring-{kind.__name__.lower()}-{train}", is_long, train) for kind, train in variants(is_long)]
