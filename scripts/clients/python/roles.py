"""Each role can do its ordinary work with the manual's grants, and no more.

The roles are the owner of a service, its consumer, on-call, the administrator and a stranger.
"""

import json
import os
import pathlib
import sys
import threading

from kazoo.exceptions import NoAuthError
from kazoo.recipe.cache import TreeCache
from kazoo.security import CREATOR_ALL_ACL, READ_ACL_UNSAFE
from roles_cluster import Role, RolesTest, manual_commands, suggested
from suite import main, wait_for

HERE = pathlib.Path(__file__).parent


class OrdinaryWork(RolesTest):
    """A first start before the service exists, an outage and a repair. No request may be denied."""

    def tearDown(self) -> None:
        lines = self.admin.request("GET", "/v1/audit?text=denied")[1]["lines"]
        self.assertEqual([line for line in lines if line["result"] == "denied"], [])

    def test_curator_consumers_outlive_the_folders_of_their_service(self) -> None:
        self.add_service("web")
        self.admin.ok(manual_commands("operations/SECURITY.md", "access grant follow /zookeeper")[0])
        program = self.start(
            *("java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", os.environ["ROOST_CLASS_PATH"]),
            "-Dzookeeper.client.secure=true",
            "-Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty",
            f"-Dzookeeper.ssl.trustStore.location={self.ready['ca']}",
            "-Dzookeeper.ssl.trustStore.type=PEM",
            *("Roles", self.ready["zk"], "web", self.owner.login, self.consumer.login),
        )

        def send(command: str) -> str:
            print(command, file=program.stdin, flush=True)
            return program.stdout.readline().strip()

        self.assertEqual(send("count"), "0 0")
        send("register")
        wait_for(lambda: send("count") == "1 1", "the first provider")

        observer = self.kazoo(self.admin)
        first = observer.exists("/services/web").czxid
        send("unregister")
        wait_for(lambda: send("count") == "0 0", "the outage")
        wait_for(lambda: (stat := observer.exists("/services/web")) and stat.czxid > first, "a new folder")

        send("register")
        wait_for(lambda: send("count") == "1 1", "the repair")

    def test_kazoo_follows_a_service_that_has_no_folder(self) -> None:
        self.add_service("cart")
        client = self.kazoo(self.consumer)
        providers = "/services/cart/providers"
        cache = TreeCache(client, providers)
        cache.start()
        self.addCleanup(cache.close)

        for port in (9001, 9002):
            self.owner.register("cart", port)
            wait_for(lambda: cache.get_children(providers), "the provider")
            # Curator would take the consumer's folder for an instance if it were listed here.
            self.assertEqual(client.get_children("/services/cart"), [f"cart-{port}"])

            self.owner.ok(f"deregister --service cart --instance cart-{port} --force")
            wait_for(lambda: not cache.get_children(providers), "the outage")

    def test_the_textbook_consumer_announces_itself(self) -> None:
        self.add_service("orders")
        consumer, owner = self.library(self.consumer), self.library(self.owner)
        options = {"ephemeral": True, "sequential": True, "parents": True}

        with consumer.session() as session, consumer.follow_children("/service/orders/provider") as providers:
            session.create("/service/orders/consumer/c-", "shop", **options)
            for _ in range(2):
                with owner.session() as provider:
                    provider.create("/service/orders/provider/p-", "127.0.0.1:9000", **options)
                    wait_for(providers.get, "the provider")
                    self.assertIn("1 consumer", self.owner.ok("service get orders"))
                wait_for(lambda: not providers.get(), "the outage")

    def test_on_call_takes_a_service_out_and_brings_it_back(self) -> None:
        self.add_service("mail")
        self.owner.register("mail")
        take_out = "override set off --service mail --status out_of_service --ttl 1h --reason errors"

        for command in (take_out, "drain --service mail mail-9001 --deadline 10m"):
            (undo,) = suggested(self.on_call.ok(command))
            wait_for(lambda: self.consumer.statuses("mail") != ["up"], "the outage")
            self.on_call.ok(undo)
            wait_for(lambda: self.consumer.statuses("mail") == ["up"], "the repair")

        # The override of a colleague is listed too, and its removal can be undone.
        self.admin.ok(take_out)
        self.assertIn("service:mail", self.on_call.ok("override ls"))
        self.assertIn("overrides/off", self.on_call.ok("audit --people"))
        self.on_call.ok("policy get overrides off")
        self.on_call.ok("override rm off")
        self.assertEqual(self.on_call.request("GET", "/v1/policies/overrides/off")[0], 404)
        self.on_call.ok("undo /roost/policies/overrides/off --force")

        self.apply_remedy("override rm 'off'")
        wait_for(lambda: self.consumer.statuses("mail") == ["up"], "the repair")

    def test_on_call_takes_a_failing_zone_out(self) -> None:
        self.add_service("search")
        agent = self.consul(self.owner).agent
        check = {"ttl": "300s", "status": "passing"}
        for number, zone in enumerate("aaab", 1):
            agent.service.register("search", f"s{number}", f"127.0.0.{number}", 9001, meta={"zone": zone}, check=check)
        for number in (1, 2, 3):
            agent.check.ttl_fail(f"service:s{number}")

        self.apply_remedy("override set")
        self.assertIn("out-zone-a", self.on_call.ok("override ls"))

    def apply_remedy(self, start: str) -> None:
        """Waits until an incident suggests `roost START`, and runs that command as on-call."""

        def remedies() -> list[str]:
            incidents = self.on_call.request("GET", "/v1/incidents")[1]["incidents"]
            commands = [action["command"] for incident in incidents for action in incident["actions"]]
            return [command for command in commands if command.startswith(f"roost {start}")]

        self.on_call.ok(wait_for(remedies, "the incident")[0].removeprefix("roost "))


class Limits(RolesTest):
    """What the grants do not allow, and the advice that a denial gives."""

    def assert_cannot_harm(self, role: Role, service: str) -> None:
        self.assertEqual(role.register(service, 9666)[0], 403)
        role.run(f"deregister --service {service} --ip 127.0.0.1 --force")
        role.run(f"drain --service {service} --ip 127.0.0.1 --force")
        role.fails(f"override set harm --service {service} --weight 0 --ttl 1h --reason test --force")
        self.assertEqual(self.admin.statuses(service), ["up"])

    def test_a_consumer_cannot_use_up_the_quota_of_the_providers(self) -> None:
        self.admin.ok("access grant follow service:small --to user:shop")
        admin, client = self.kazoo(self.admin), self.kazoo(self.consumer)
        client.ensure_path("/service/small/consumer")

        def set_quota(path: str, znodes: int) -> None:
            limits = f"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit={znodes}".encode()
            admin.create(f"/zookeeper/quota{path}/zookeeper_limits", limits, makepath=True)
            admin.create(f"/zookeeper/quota{path}/zookeeper_stats")

        set_quota("/service/small", 20)
        self.assertRaises(NoAuthError, client.create, "/service/small/consumer/shop", ephemeral=True)
        set_quota("/service/small/consumer", 5)
        client.create("/service/small/consumer/shop", ephemeral=True)

    def test_a_consumer_adds_no_instance_and_locks_nobody_out(self) -> None:
        # Without an admission policy, the grant alone has to prevent all of this.
        self.admin.ok("access grant follow service:open --to user:shop")
        client = self.kazoo(self.consumer)
        for folder in ("/services/open", "/service/open/consumer", "/dubbo/open/providers", "/dubbo/open/routers"):
            client.ensure_path(folder)

        for path, options in [
            ("/services/open/127.0.0.1:80", {}),
            ("/dubbo/open/providers/dubbo%3A%2F%2F127.0.0.1%3A80", {}),
            ("/dubbo/open/routers/rule", {"ephemeral": True}),
            ("/service/open/provider", {"ephemeral": True}),
            ("/service/open/provider", {"acl": CREATOR_ALL_ACL}),
            ("/service/open/provider", {"acl": READ_ACL_UNSAFE}),
            ("/service/open/provider", {"value": b"data"}),
            ("/service/open/consumer/forever", {}),
            ("/service/another", {}),
        ]:
            with self.subTest(path=path, **options), self.assertRaises(NoAuthError):
                client.create(path, **options)
        self.assertRaises(NoAuthError, client.delete, "/dubbo/open/providers")
        self.assertRaises(NoAuthError, client.set_acls, "/dubbo/open/providers", READ_ACL_UNSAFE)

        # A restore can create a folder too, but must not use up its sequence numbers.
        self.admin.ok("access grant register service:shop --to user:shop")
        folder = {"znodes": [{"path": "/service/open/provider"}], "counters": {"/service/open/provider": 2**31 - 1}}
        self.assertEqual(self.consumer.request("POST", "/v1/undo", folder)[0], 403)

        entry = client.create("/service/open/consumer/shop", ephemeral=True)
        neighbor = self.kazoo(self.consumer)
        self.assertRaises(NoAuthError, neighbor.set, entry, b"x")
        self.assertRaises(NoAuthError, neighbor.delete, entry)
        client.set(entry, b"x")
        client.delete(entry)

    def test_a_suggested_grant_allows_the_job_and_no_more(self) -> None:
        self.add_service("web")
        self.owner.register("web")

        for name, method, path in [
            ("textbook", "POST", "/v1/znodes/service/web/consumer/a?mode=ephemeral&parents=true"),
            ("native", "PUT", "/v1/services/web/consumers/a"),
        ]:
            newcomer = self.add_user(name)
            session = newcomer.open_session()
            (grant,) = suggested(newcomer.request(method, path, {}, session)[1]["message"])
            self.assertIn(grant, json.dumps(self.findings()))

            self.admin.ok(f"{grant} --name {name}")
            self.assertEqual(newcomer.request(method, path, {}, session)[0], 201)
            self.assert_cannot_harm(newcomer, "web")
            self.assertIn(name, self.admin.fails(f"--require-force access revoke {name}"))

    def test_the_grant_for_a_shared_folder_names_only_the_service(self) -> None:
        reader = self.add_user("reader")
        self.admin.ok("access grant read service:news --to user:reader")
        client = self.kazoo(reader)
        self.assertRaises(NoAuthError, client.ensure_path, "/microservices/news")

        (grant,) = suggested(reader.fails("create /microservices"))
        self.assertIn("follow 'service:news'", grant)
        self.admin.ok(grant)
        client.ensure_path("/microservices/news")

    def test_only_those_who_may_remove_a_policy_see_it(self) -> None:
        self.add_service("mail")
        self.owner.register("mail")
        self.on_call.ok("override set slow --service mail --weight 1 --ttl 1h --reason secret")
        self.admin.ok("access grant steer service:other --to user:eve")

        for role in (self.consumer, self.stranger):
            for command in ("override ls", "audit", "undo"):
                self.assertNotIn("secret", role.ok(command))
            role.fails("override rm slow")
            role.fails("undo /roost/policies/overrides/slow")
            self.assert_cannot_harm(role, "mail")

        # Reusing the name of an override does not reveal its predecessor.
        self.on_call.ok("override rm slow --reason secret")
        self.stranger.ok("override set slow --service other --weight 1 --ttl 1h --reason mine")
        self.assertNotIn("secret", self.stranger.ok("audit") + self.stranger.ok("undo"))

        self.assertIn("hidden", self.on_call.ok("policy ls admission"))
        self.admin.ok("""policy set disconnect quick '{"pattern":"service:mail","grace_ms":2000}' --reason test""")
        self.on_call.fails("undo /roost/policies/disconnect/quick")
        self.on_call.fails("deregister --service mail --ip 127.0.0.1 --force")

    def add_application(self, page: str, name: str) -> Role:
        """Creates a user with the grants that `page` gives to `shop`, and the service `NAME-backend`."""
        role = self.add_user(name)
        for command in manual_commands(page, "access grant .* --to user:shop"):
            self.admin.ok(command.replace(":shop", f":{name}"))

        self.add_service(f"{name}-backend")
        self.owner.register(f"{name}-backend")
        return role

    def check_program(self, role: Role, name: str, address: str, **variables: str) -> None:
        """Runs a program that provides the service `name`, and follows `NAME-backend`."""
        backend = f"{name}-backend"
        program = self.start(sys.executable, HERE / f"{name}_program.py", name, "9100", backend, address, **variables)
        lines = [program.stdout.readline()]
        threading.Thread(target=lambda: [lines.append(line) for line in program.stdout], daemon=True).start()
        wait_for(lambda: "9001" in lines[-1], "the backend")
        wait_for(lambda: self.admin.statuses(name), "the registration")
        self.assert_cannot_harm(role, backend)

        self.owner.ok(f"deregister --service {backend} --ip 127.0.0.1 --force")
        self.owner.register(backend, 9002)
        wait_for(lambda: "9002" in lines[-1], "the repair")

    def test_an_application_of_eureka_changes_only_its_own_service(self) -> None:
        role = self.add_application("compatibility/EUREKA.md", "eureka")
        url = self.ready["eureka"].replace("//", f"//{role.login}@")
        self.check_program(role, "eureka", url, SSL_CERT_FILE=self.ready["ca"])

    def test_an_application_of_nacos_changes_only_its_own_service(self) -> None:
        role = self.add_application("compatibility/NACOS.md", "nacos")
        certificates = pathlib.Path(self.ready["ca"]).parent
        self.admin.ok(f"cert client --dir {certificates} machine")
        variables = {
            "NACOS_CERTIFICATE": str(certificates / "machine"),
            "NACOS_CLIENT_TLS_CA_CERT": self.ready["ca"],
            "NACOS_CLIENT_USERNAME": "nacos",
            "NACOS_CLIENT_PASSWORD": role.login.split(":")[1],
        }
        self.check_program(role, "nacos", f"https://{self.ready['nacos']}", **variables)

    def test_an_application_of_consul_changes_only_its_own_service(self) -> None:
        role = self.add_application("compatibility/CONSUL.md", "agent")
        client = self.consul(role)

        self.assertTrue(client.agent.service.register("agent", port=9100, check={"ttl": "300s"}))
        self.assertTrue(client.agent.check.ttl_pass("service:agent"))
        index, _ = client.health.service("agent-backend")
        self.assert_cannot_harm(role, "agent-backend")

        self.owner.register("agent-backend", 9002)
        self.assertEqual(len(client.health.service("agent-backend", index=index)[1]), 2)
        self.assertTrue(client.agent.service.deregister("agent"))


class Administration(RolesTest):
    """The administrator repairs mistakes, writes policies, and asks why a request is denied."""

    def test_the_administrator_restores_an_owned_service(self) -> None:
        self.add_service("db")
        self.admin.ok("access grant write service:db --to group:web")
        self.owner.ok("""create -p /services/db/providers/fixed '{"host":"127.0.0.1","port":9001}'""")
        backup = pathlib.Path(self.cluster.dir.name, "backup")
        self.admin.ok(f"backup {backup}")

        (undo,) = suggested(self.admin.ok("rm -r /services/db"))
        self.assertIn("fixed", self.admin.ok(f"{undo} --dry-run"))
        self.admin.ok(undo)
        self.assertEqual(self.consumer.statuses("db"), ["up"])

        self.admin.ok("rm -r /services/db --force")
        self.admin.ok(f"restore {backup} --path /services/db --force")
        self.assertEqual(self.consumer.statuses("db"), ["up"])

    def test_a_stranger_cannot_undo_its_own_removal(self) -> None:
        self.admin.ok("access grant register service:cart --to user:eve")
        self.assertEqual(self.stranger.register("cart")[0], 201)
        self.add_service("cart")

        (undo,) = suggested(self.owner.ok("deregister --service cart --ip 127.0.0.1"))
        self.assertIn("policy", self.stranger.fails(undo))
        self.assertEqual(self.consumer.statuses("cart"), [])

    def test_a_policy_applies_to_the_name_that_eureka_shows(self) -> None:
        self.add_service("orders")
        self.owner.register("orders")

        def policy(what: str) -> str:
            text = json.dumps({"pattern": "service:ORDERS", "allow": [{"what": what, "who": ["user:admin"]}]})
            return f"policy set admission upper '{text}' --reason test"

        self.admin.ok(policy("subscribe"))
        self.assertEqual(self.consumer.request("GET", "/v1/services/orders")[0], 403)

        self.stranger.register("other")
        self.admin.fails("--require-force " + policy("register").replace("ORDERS", "OTHER"))

    def test_a_name_that_matches_nothing_gets_the_nearest_one(self) -> None:
        self.add_service("web")
        self.owner.register("web")

        for pattern, who, nearest in [
            ("service: web", "group:web", "service:web"),
            ("service/default:web", "group:web", "service:web"),
            ("service:web", "group:wbe", "group:web"),
        ]:
            policy = json.dumps({"pattern": pattern, "allow": [{"who": [who]}]})
            set_policy = f"policy set admission typo '{policy}' --reason test"
            for command in (f"access grant follow '{pattern}' --to {who}", set_policy):
                self.assertIn(f"did you mean {nearest}?", self.admin.ok(command))

    def test_hiding_a_service_keeps_its_owner(self) -> None:
        self.add_service("pay")
        self.admin.ok("access grant register service:pay --to user:eve")
        (hide,) = manual_commands("operations/SECURITY.md", "policy set admission pay")
        self.admin.ok(hide)
        self.assertEqual(self.stranger.register("pay")[0], 403)
        self.assertEqual(self.owner.register("pay")[0], 201)
        self.assertEqual(self.consumer.statuses("pay"), ["up"])

        replaced = self.admin.ok(hide.replace("service:pay", "service:unrelated"))
        self.assertEqual(self.stranger.statuses("pay"), ["up"])
        self.admin.ok(suggested(replaced)[0])
        self.assertEqual(self.stranger.request("GET", "/v1/services/pay")[0], 403)

    def test_access_test_agrees_with_the_request(self) -> None:
        self.add_service("mail")
        self.admin.ok("access grant register service:mail --to user:eve")

        for role, status, answer in [
            (self.stranger, 403, "no: .*policy mail"),
            (self.consumer, 403, "no: no grant"),
            (self.on_call, 403, "no: no grant"),
            (self.admin, 403, "no: .*policy mail"),
            (self.owner, 201, "yes: the grant"),
        ]:
            user = role.login.split(":")[0]
            self.assertRegex(self.admin.ok(f"access test user:{user} register service:mail"), answer)
            self.assertEqual(role.register("mail")[0], status)


if __name__ == "__main__":
    main()
