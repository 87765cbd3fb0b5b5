"""The ways to register. A method is a step of the table, and returns the status of its request.

A way takes part only in the sequences for whose steps it has methods.
"""

import base64
import json
import time
import urllib.parse
from dataclasses import dataclass
from typing import Any

from kazoo.exceptions import NodeExistsError, NoNodeError
from suite import wait_for

from .connections import HOST, TIMEOUT_S, NacosLink, Node, ZooKeeperLink

SPRING_PAYLOAD = "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance"
DUBBO_PAYLOAD = "org.apache.dubbo.registry.zookeeper.ZookeeperInstance"
CUSTOM_LAYOUT = {"pattern": "/pools/{service}/{id}", "read": "address_data", "reason": "a test"}


def quote(text: str) -> str:
    return urllib.parse.quote(text, safe="")


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@dataclass
class Provider:
    """What all ways share, including the steps of an operator."""

    node: Node
    service: str
    port: int
    link: Any = None

    # What the process says about itself: `up`, `disabled` or `unhealthy`.
    state: str = "up"
    # These count its restarts and its updates.
    run: int = 1
    revision: int = 1

    # The kind of connection that it needs.
    LINK = None
    FOLDER = "/services/{}/providers"
    # Appended to the name of the service.
    SUFFIX = ""

    @property
    def name(self) -> str:
        return f"i{self.port}"

    @property
    def path(self) -> str:
        return f"{self.FOLDER.format(self.service)}/{self.name}"

    def register(self) -> int:
        raise NotImplementedError

    def register_as(self, state: str) -> int:
        self.state = state
        return self.register()

    def up(self) -> int:
        return self.register_as("up")

    def again(self) -> int:
        return self.register()

    def update(self) -> int:
        self.revision += 1
        return self.register()

    def restart(self) -> int:
        self.run += 1
        return self.up()

    def drain(self, deadline_ms: int = TIMEOUT_S * 1000) -> int:
        body = {"instance": self.path, "deadline_ms": deadline_ms, "wait": "none"}
        return self.node.send("http", "POST /v1/drain", body)[0]

    def undrain(self) -> int:
        return self.node.send("http", f"DELETE /v1/drains?instance={quote(self.path)}")[0]


class WithStates(Provider):
    def disabled(self) -> int:
        return self.register_as("disabled")

    def unhealthy(self) -> int:
        return self.register_as("unhealthy")


class WithDeadline(Provider):
    """ZooKeeper clients lack this step, because their rules change 5 s after the deadline."""

    def deadline(self) -> int:
        status = self.drain(1)
        line = f"GET /v1/znodes{urllib.parse.quote(self.path)}"
        wait_for(lambda: self.node.send("http", line)[0] == 404, f"the deadline removes {self.path}")
        return status


class Native(WithStates, WithDeadline):
    token = ""

    def register(self) -> int:
        if not self.token:
            self.token = self.node.get("http", "POST /v1/sessions", {"timeout_ms": TIMEOUT_S * 1000})["token"]
        status = {"up": "up", "disabled": "out_of_service", "unhealthy": "starting"}[self.state]
        body = {"id": self.name, "host": HOST, "port": self.port, "status": status, "weight": self.revision}
        line = f"POST /v1/services/{self.service}/providers"
        return self.node.send("http", line, body, Roost_Session=self.token, Roost_Run_Id=f"run-{self.run}")[0]

    def leave(self) -> int:
        line = f"DELETE /v1/services/{self.service}/providers/{self.name}"
        return self.node.send("http", line, Roost_Session=self.token)[0]


class Consul(WithDeadline):
    @property
    def id(self) -> str:
        return f"{self.service}-{self.port}"

    @property
    def name(self) -> str:
        return f"{self.id}@{HOST}"

    def agent(self, path: str, body: object = None) -> int:
        return self.node.send("consul", f"PUT /v1/agent/{path}", body)[0]

    def register(self) -> int:
        check = {"TTL": f"{TIMEOUT_S}s", "Status": "passing" if self.state == "up" else "critical"}
        body = {"ID": self.id, "Name": self.service, "Address": HOST, "Port": self.port, "Check": check}
        return self.agent("service/register", body | {"Meta": {"revision": str(self.revision)}})

    def register_as(self, state: str) -> int:
        # A known check keeps its status until the next report.
        return max(super().register_as(state), self.beat())

    def unhealthy(self) -> int:
        return self.register_as("unhealthy")

    def beat(self) -> int:
        return self.agent(f"check/{'pass' if self.state == 'up' else 'fail'}/service:{self.id}")

    def leave(self) -> int:
        return self.agent(f"service/deregister/{self.id}")

    def enable(self) -> int:
        return self.agent(f"service/maintenance/{self.id}?enable=false")

    def disable(self) -> int:
        return self.agent(f"service/maintenance/{self.id}?enable=true")


class Eureka(WithStates, WithDeadline):
    """A client whose timestamps do not show a restart."""

    def request(self, method: str, suffix: str = "") -> int:
        return self.node.send("eureka", f"{method} /eureka/apps/{self.service}/{self.name}{suffix}")[0]

    def timestamps(self) -> dict[str, int]:
        return {}

    def register(self) -> int:
        instance = {
            "instanceId": self.name,
            "app": self.service,
            "hostName": HOST,
            "ipAddr": HOST,
            "port": self.port,
            "status": {"up": "UP", "disabled": "OUT_OF_SERVICE", "unhealthy": "DOWN"}[self.state],
            "metadata": {"revision": self.revision},
            "leaseInfo": {"durationInSecs": TIMEOUT_S},
            "dataCenterInfo": {"name": "MyOwn"},
        }
        body = {"instance": instance | self.timestamps()}
        return self.node.send("eureka", f"POST /eureka/apps/{self.service}", body)[0]

    def beat(self) -> int:
        status = self.request("PUT")
        if status == 404:
            self.register()
        return status

    def leave(self) -> int:
        return self.request("DELETE")

    def enable(self) -> int:
        return self.request("PUT", "/status?value=UP")

    def disable(self) -> int:
        return self.request("PUT", "/status?value=OUT_OF_SERVICE")


class EurekaJava(Eureka):
    def timestamps(self) -> dict[str, int]:
        return {"lastUpdatedTimestamp": self.run, "lastDirtyTimestamp": time.time_ns() // 1_000_000}


class NacosBase(WithDeadline):
    def fields(self) -> dict[str, Any]:
        """Returns what identifies the instance."""
        return {"serviceName": self.service, "ip": HOST, "port": self.port}

    @property
    def name(self) -> str:
        return f"{HOST}#{self.port}#DEFAULT#DEFAULT_GROUP"

    def request(self, method: str, suffix: str = "", **more: object) -> tuple[int, Any]:
        query = urllib.parse.urlencode(self.fields() | more)
        return self.node.send("nacos", f"{method} /nacos/v1/ns/instance{suffix}?{query}")

    def values(self) -> dict[str, bool]:
        return {"enabled": self.state != "disabled", "healthy": self.state != "unhealthy"}

    def register(self) -> int:
        metadata = {f"preserved.{name}.timeout": TIMEOUT_S * 1000 for name in ("heart.beat", "ip.delete")}
        values = {name: json.dumps(value) for name, value in self.values().items()}
        return self.request("POST", metadata=json.dumps(metadata), **values)[0]

    def disabled(self) -> int:
        return self.register_as("disabled")

    def update(self) -> int:
        return self.request("PUT", weight=5)[0]

    def leave(self) -> int:
        return self.request("DELETE")[0]

    def enable(self) -> int:
        return self.request("PUT", enabled="true")[0]

    def disable(self) -> int:
        return self.request("PUT", enabled="false")[0]


class Nacos(NacosBase, WithStates):
    def beat(self) -> int:
        if self.request("PUT", "/beat")[1]["code"] == 10200:
            return 200
        self.register()
        return 404


class NacosPersistent(NacosBase):
    @property
    def name(self) -> str:
        return f"{super().name}@persistent"

    def fields(self) -> dict[str, Any]:
        return super().fields() | {"ephemeral": "false"}


class NacosGrpc(NacosBase, WithStates):
    LINK = NacosLink

    def call(self, action: str, connection: int = -1) -> int:
        fields = {"serviceName": self.service, "type": action, "instance": self.fields() | self.values()}
        return self.link.connections[connection].request("InstanceRequest", fields)

    def register(self) -> int:
        return self.call("registerInstance")

    def reconnect(self) -> int:
        return self.register()

    def restart(self) -> int:
        # A client that exits cleanly deregisters.
        self.call("deregisterInstance", connection=0)
        return super().restart()

    def leave(self) -> int:
        return self.call("deregisterInstance")


class ZooKeeper(Provider):
    LINK = ZooKeeperLink

    def data(self) -> object:
        return {"host": HOST, "port": self.port, "pid": self.run, "revision": self.revision}

    def bytes(self) -> bytes:
        data = self.data()
        return (data if isinstance(data, str) else json.dumps(data)).encode()

    def register(self) -> int:
        try:
            self.link.client.create(self.path, self.bytes(), ephemeral=True, makepath=True)
        except NodeExistsError:
            # Curator replaces its znode in the same way.
            self.leave()
            return self.register()
        return 200

    def update(self) -> int:
        self.revision += 1
        self.link.client.set(self.path, self.bytes())
        return 200

    def reconnect(self) -> int:
        return self.register()

    def respawn(self) -> int:
        return self.restart()

    def leave(self) -> int:
        try:
            self.link.client.delete(self.path)
        except NoNodeError:
            return 404
        return 200


class Textbook(ZooKeeper):
    FOLDER = "/service/{}/provider"


class Curator(ZooKeeper):
    FOLDER = "/services/{}"

    def payload(self) -> object:
        return {"revision": self.revision}

    def data(self) -> object:
        address = {"name": self.service, "id": self.name, "address": HOST, "port": self.port}
        return address | {"registrationTimeUTC": self.run, "payload": self.payload()}


class Spring(Curator):
    def payload(self) -> object:
        return {"@class": SPRING_PAYLOAD, "metadata": {"revision": str(self.revision)}}


class DubboApplication(Curator):
    # The instances of the other ways would hide its port.
    SUFFIX = "-app"
    PROTOCOL = "dubbo"

    def payload(self) -> object:
        endpoints = json.dumps([{"port": self.port, "protocol": self.PROTOCOL}])
        return {"@class": DUBBO_PAYLOAD, "metadata": {"dubbo.endpoints": endpoints, "revision": str(self.revision)}}


class Triple(DubboApplication):
    PROTOCOL = "tri"


class Dubbo(ZooKeeper):
    FOLDER = "/dubbo/{}/providers"

    @property
    def name(self) -> str:
        return quote(f"dubbo://{HOST}:{self.port}/{self.service}?interface={self.service}")

    def data(self) -> object:
        return ""


class Motan(ZooKeeper):
    FOLDER = "/motan/main/{}/server"

    @property
    def name(self) -> str:
        return f"{HOST}:{self.port}"

    def data(self) -> object:
        return f"motan://{self.name}/{self.service}?group=main"


class Kratos(ZooKeeper):
    FOLDER = "/microservices/{}"

    def data(self) -> object:
        return {"id": self.name, "name": self.service, "endpoints": [f"grpc://{HOST}:{self.port}"]}


class Serverset(ZooKeeper):
    FOLDER = "/serverset/{}"

    @property
    def name(self) -> str:
        return f"member_{self.port:010}"

    def data(self) -> object:
        return {"serviceEndpoint": {"host": HOST, "port": self.port}}


class Custom(ZooKeeper):
    FOLDER = "/pools/{}"

    def data(self) -> object:
        return f"{HOST}:{self.port}"


class EtcdUnleased(WithDeadline):
    FOLDER = "/etcd/service/{}"

    @property
    def name(self) -> str:
        return f"={self.port}"

    @property
    def key(self) -> str:
        return encode(f"{self.FOLDER.format(self.service).removeprefix('/etcd/')}/{self.port}")

    def value(self) -> str:
        return json.dumps({"Op": 0, "Addr": f"{HOST}:{self.port}", "Metadata": {"revision": self.revision}})

    def lease(self) -> str:
        return "0"

    def register(self) -> int:
        body = {"key": self.key, "value": encode(self.value()), "lease": self.lease()}
        return self.node.send("etcd", "POST /v3/kv/put", body)[0]

    def leave(self) -> int:
        return self.node.send("etcd", "POST /v3/kv/deleterange", {"key": self.key})[0]


class Etcd(EtcdUnleased):
    # The run that has the lease, and its ID.
    granted = (0, "")

    def lease(self) -> str:
        if self.granted[0] != self.run:
            self.granted = (self.run, self.node.get("etcd", "POST /v3/lease/grant", {"TTL": TIMEOUT_S})["ID"])
        return self.granted[1]


class GoZero(Etcd):
    FOLDER = "/etcd/{}"

    def value(self) -> str:
        return f"{HOST}:{self.port}"


# The columns of the table. These ways take part in all sequences.
MAIN_WAYS: dict[str, type[Provider]] = {
    "native": Native,
    "consul": Consul,
    "eureka": Eureka,
    "e-java": EurekaJava,
    "nacos": Nacos,
    "n-grpc": NacosGrpc,
    "n-pers": NacosPersistent,
    "etcd": Etcd,
    "textbk": Textbook,
    "curatr": Curator,
    "dubbo": Dubbo,
}
# These mostly share their rules with one of the above, and skip the longer sequences.
OTHER_WAYS: dict[str, type[Provider]] = {
    "spring": Spring,
    "d-app": DubboApplication,
    "triple": Triple,
    "nolease": EtcdUnleased,
    "gozero": GoZero,
    "motan": Motan,
    "kratos": Kratos,
    "srvset": Serverset,
    "custom": Custom,
}
WAYS = MAIN_WAYS | OTHER_WAYS


class NacosInOtherGroup(Nacos):
    def fields(self) -> dict[str, Any]:
        return super().fields() | {"groupName": "OTHER"}
