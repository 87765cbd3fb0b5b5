"""Moves a Kafka broker with SASL and ACLs from ZooKeeper to roost, by the steps in docs/compatibility/MIGRATION_ZOOKEEPER.md."""

import subprocess

from applications.process import PATIENCE_S, ROOT, WORK
from kazoo.exceptions import NoAuthError
from mirror_support import LOGIN, USER, MirrorTest
from ports import HOST
from suite import main

LIBRARIES = WORK / "kafka"

LOGGING = {
    "log4j.rootLogger": "INFO, console",
    "log4j.appender.console": "org.apache.log4j.ConsoleAppender",
    "log4j.appender.console.layout": "org.apache.log4j.SimpleLayout",
}


class SecuredKafka(MirrorTest):
    class_path = f"{LIBRARIES}/*"
    is_secured = True

    @classmethod
    def setUpClass(cls):
        maven = ["mvn", "--batch-mode", "--quiet", "--file", ROOT / "scripts/clients/kafka/pom.xml"]
        # Without versions in the file names, an upgrade replaces the old libraries.
        options = ["-DincludeScope=runtime", "-Dmdep.stripVersion", "-Dmdep.prependGroupId", "-DoverWriteReleases"]
        subprocess.run([*maven, "dependency:copy-dependencies", *options, f"-DoutputDirectory={LIBRARIES}"], check=True)

        super().setUpClass()
        cls.broker_address = f"{HOST}:{cls.ports.base + 1}"

    def start_broker(self, zookeeper):
        settings = {
            "broker.id": 1,
            "listeners": f"PLAINTEXT://{self.broker_address}",
            "log.dirs": self.directory / "kafka",
            "log.cleaner.enable": "false",
            "offsets.topic.num.partitions": 1,
            "offsets.topic.replication.factor": 1,
            "group.initial.rebalance.delay.ms": 0,
            "auto.create.topics.enable": "false",
            "zookeeper.connect": f"{zookeeper}/kafka",
            "zookeeper.set.acl": "true",
        }
        config = self.write_properties("server.properties", settings)
        logging = self.write_properties("log4j.properties", LOGGING)

        broker = self.spawn("kafka", [*self.java, f"-Dlog4j.configuration={logging.as_uri()}", "kafka.Kafka", config])
        self.wait_for_line(broker, "[KafkaServer id=1] started")
        return broker

    def run_tool(self, main_class, arguments, stdin=""):
        words = [*self.java, main_class, "--bootstrap-server", self.broker_address, *arguments.split()]
        result = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
        return result.stdout

    def create_topic(self, topic):
        self.run_tool("org.apache.kafka.tools.TopicCommand", f"--create --topic {topic}")

    def configure_user(self, arguments):
        return self.run_tool("kafka.admin.ConfigCommand", f"--entity-type users --entity-name shop {arguments}")

    def produce(self, *messages):
        self.run_tool("kafka.tools.ConsoleProducer", "--topic orders --sync", "\n".join(messages))

    def consume(self, count):
        arguments = f"--topic orders --group shop --from-beginning --max-messages {count}"
        return self.run_tool("org.apache.kafka.tools.consumer.ConsoleConsumer", arguments).split()

    def test_a_broker_keeps_its_topics_offsets_and_secrets(self):
        broker = self.start_broker(self.source)
        self.create_topic("orders")
        self.produce("first", "second")
        old = self.connect(self.source)
        broker_epoch = old.exists("/kafka/brokers/ids/1").czxid
        controller_epoch = int(old.get("/kafka/controller_epoch")[0])

        options = f"--path /kafka --from-auth {LOGIN} --from-sasl --to-auth {LOGIN}"
        self.mirror(options)
        with self.following(options):
            # Kafka stores these credentials in a znode that only it may read.
            self.configure_user("--alter --add-config SCRAM-SHA-256=[password=shop-password]")
            self.assertEqual(self.consume(1), ["first"])
            broker.stop()
            self.assertIn("are equal", self.mirror(f"{options} --verify"))
        self.finish(f"--path /kafka --to-auth {LOGIN}")

        old.stop()
        self.zookeeper.stop()
        self.roost(f"access grant write /kafka/** --to user:{USER}")
        self.roost("access revoke migration --force")

        self.start_broker(self.target)
        self.produce("third")
        self.assertEqual(self.consume(2), ["second", "third"])
        self.assertIn("SCRAM-SHA-256", self.configure_user("--describe"))
        self.create_topic("payments")

        new = self.connect(self.target)
        self.assertEqual(new.get_children("/kafka/brokers/topics"), ["__consumer_offsets", "orders", "payments"])
        self.assertGreater(new.exists("/kafka/brokers/ids/1").czxid, broker_epoch)
        self.assertGreater(int(new.get("/kafka/controller_epoch")[0]), controller_epoch)
        with self.assertRaises(NoAuthError):
            self.connect(self.target, self.admin).get("/kafka/config/users/shop")


if __name__ == "__main__":
    main()
