import com.fasterxml.jackson.databind.ObjectMapper;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryForever;
import org.apache.curator.x.discovery.ServiceCache;
import org.apache.curator.x.discovery.ServiceDiscovery;
import org.apache.curator.x.discovery.ServiceDiscoveryBuilder;
import org.apache.curator.x.discovery.ServiceInstance;
import org.apache.curator.x.discovery.ServiceProvider;
import org.apache.curator.x.discovery.ServiceType;
import org.apache.curator.x.discovery.details.JsonInstanceSerializer;
import org.apache.zookeeper.data.Stat;

/** Curator's service discovery, which Spring Cloud and others build on. */
final class Discovery {
    static void add(Map<String, Suite.Test> tests) {
        tests.put("services are registered, found, changed and gone", Discovery::lifecycle);
        tests.put("a service cache follows and outlives a killed server", Discovery::cache);
        if (!System.getenv("ROOST_HTTP").isEmpty()) {
            tests.put("instances of Curator and of HTTP are one service, Curator first", suite -> together(suite, true));
            tests.put("instances of Curator and of HTTP are one service, HTTP first", suite -> together(suite, false));
            tests.put("drains and overrides reach every consumer under /services", suite -> steer(suite, "/services"));
            tests.put("drains and overrides reach every consumer under another path", suite -> steer(suite, "/own"));
            tests.put("a drain survives a reconnect, and ends with a restart in the same session", Discovery::redeploy);
            tests.put("a reconnecting consumer drops a static instance that was overridden", Discovery::overriddenWhileAway);
            tests.put("a reconnecting consumer finds an entry that has become valid", Discovery::repairedWhileAway);
            tests.put("a consumer stops calling a provider whose probes fail", Discovery::failingProbes);
        }
    }

    private static ServiceInstance<String> instance(String id, int port) throws Exception {
        return ServiceInstance.<String>builder()
                .name("web")
                .id(id)
                .address("10.0.0.1")
                .port(port)
                .payload("zone=a")
                .build();
    }

    private static ServiceDiscovery<String> discovery(Suite suite, CuratorFramework client) throws Exception {
        ServiceDiscovery<String> discovery =
                ServiceDiscoveryBuilder.builder(String.class).client(client).basePath("/discovery").build();
        discovery.start();
        return suite.closing(discovery);
    }

    private static void lifecycle(Suite suite) throws Exception {
        ServiceDiscovery<String> provider = discovery(suite, suite.client(Suite.SERVERS[0]));
        ServiceDiscovery<String> consumer = discovery(suite, suite.client(Suite.SERVERS[1]));
        provider.registerService(instance("one", 8001));
        provider.registerService(instance("two", 8002));
        Suite.await("both", () -> consumer.queryForInstances("web").size() == 2);
        Suite.same(Set.of("web"), Set.copyOf(consumer.queryForNames()));
        ServiceInstance<String> found = consumer.queryForInstance("web", "one");
        Suite.same(8001, found.getPort());
        Suite.same("zone=a", found.getPayload());
        provider.updateService(instance("one", 9001));
        Suite.await("the change", () -> consumer.queryForInstance("web", "one").getPort() == 9001);
        try (ServiceProvider<String> rotation =
                consumer.serviceProviderBuilder().serviceName("web").build()) {
            rotation.start();
            Suite.await("an instance", () -> rotation.getInstance() != null);
        }
        provider.unregisterService(instance("one", 9001));
        Suite.await("one", () -> consumer.queryForInstances("web").size() == 1);
        provider.close();
        Suite.await("none", () -> consumer.queryForInstances("web").isEmpty());
    }

    private static void cache(Suite suite) throws Exception {
        CuratorFramework watching = suite.client();
        ServiceDiscovery<String> consumer = discovery(suite, watching);
        ServiceCache<String> cache = suite.closing(consumer.serviceCacheBuilder().name("web").build());
        cache.start();
        ServiceDiscovery<String> provider = discovery(suite, suite.client());
        provider.registerService(instance("one", 8001));
        Suite.await("the first", () -> ids(cache).equals(Set.of("one")));
        Suite.kill(Suite.serverOf(watching));
        provider.registerService(instance("two", 8002));
        Suite.await("the second", () -> ids(cache).equals(Set.of("one", "two")));
    }

    /** Consumers of both kinds see the instances of both kinds, whichever was there first. */
    private static void together(Suite suite, boolean curatorFirst) throws Exception {
        CuratorFramework client = suite.client();
        // The same service as in the requests below: a namespace over HTTP is a path below /ns.
        CuratorFramework inNamespace =
                suite.closing(
                        CuratorFrameworkFactory.newClient(
                                Suite.ALL + "/ns/" + suite.root, Suite.SESSION_MS, Suite.PATIENCE_MS, new RetryForever(20)));
        client.usingNamespace(null).create().creatingParentsIfNeeded().forPath("/ns/" + suite.root);
        inNamespace.start();
        ServiceDiscovery<String> discovery =
                suite.closing(
                        ServiceDiscoveryBuilder.builder(String.class).client(inNamespace).basePath("/services").build());
        discovery.start();
        String token = field("token", http("POST", "/v1/sessions", null, "{\"timeout_ms\":60000}"));
        String services = "/v1/ns/" + suite.root + "/services/web";
        String own = "{\"id\":\"own\",\"host\":\"10.0.0.2\",\"port\":8002,\"weight\":7}";
        if (curatorFirst) {
            discovery.registerService(instance("one", 8001));
        }
        http("POST", services + "/providers", token, own);
        http("PUT", services + "/consumers/me", token, "{}");
        ServiceCache<String> cache = suite.closing(discovery.serviceCacheBuilder().name("web").build());
        cache.start();
        if (!curatorFirst) {
            discovery.registerService(instance("one", 8001));
        }
        Suite.await("both in the cache", () -> ids(cache).equals(Set.of("one", "own")));
        Set<String> found =
                discovery.queryForInstances("web").stream()
                        .map(it -> it.getAddress() + ":" + it.getPort())
                        .collect(Collectors.toSet());
        Suite.same(Set.of("10.0.0.1:8001", "10.0.0.2:8002"), found);
        String listed = http("GET", services, null, null);
        Suite.that(listed.contains("10.0.0.1") && listed.contains("10.0.0.2"), listed);
        http("DELETE", services + "/providers/own", token, null);
        Suite.await("one in the cache", () -> ids(cache).equals(Set.of("one")));
        Suite.same(1, discovery.queryForInstances("web").size());
    }

    /** Reads instances like the versions before `enabled`, which reject every field that they do not know. */
    private static final class OldSerializer extends JsonInstanceSerializer<String> {
        OldSerializer() {
            super(String.class);
        }

        @Override
        public ServiceInstance<String> deserialize(byte[] bytes) throws Exception {
            Class<?> oldFormat = Class.forName("org.apache.curator.x.discovery.details.OldServiceInstance");
            new ObjectMapper().readValue(bytes, oldFormat);
            return super.deserialize(bytes);
        }
    }

    /** The three ways in which an application finds instances. */
    private record Consumer(
            ServiceDiscovery<String> discovery, ServiceCache<String> cache, ServiceProvider<String> provider) {
        static Consumer start(Suite suite, ServiceDiscoveryBuilder<String> builder) throws Exception {
            ServiceDiscovery<String> discovery = suite.closing(builder.build());
            discovery.start();
            ServiceCache<String> cache = suite.closing(discovery.serviceCacheBuilder().name("web").build());
            cache.start();
            ServiceProvider<String> provider = suite.closing(discovery.serviceProviderBuilder().serviceName("web").build());
            provider.start();
            return new Consumer(discovery, cache, provider);
        }

        void await(String... expected) throws Exception {
            Set<String> wanted = Set.of(expected);
            Suite.await("the cache has " + wanted, () -> ids(cache).equals(wanted));
            Suite.await("the provider has " + wanted, () -> ids(provider.getAllInstances()).equals(wanted));
            Suite.same(wanted, ids(discovery.queryForInstances("web")));
        }
    }

    private static ServiceDiscoveryBuilder<String> builderAt(Suite suite, String base) throws Exception {
        return builderAt(suite, base, Suite.ALL);
    }

    private static ServiceDiscoveryBuilder<String> builderAt(Suite suite, String base, String servers) throws Exception {
        CuratorFramework client =
                CuratorFrameworkFactory.newClient(servers, Suite.SESSION_MS, Suite.PATIENCE_MS, new RetryForever(20));
        suite.closing(client).start();
        return ServiceDiscoveryBuilder.builder(String.class).client(client).basePath(base);
    }

    private static void steer(Suite suite, String folder) throws Exception {
        String base = "/ns/" + suite.root + folder;
        ServiceDiscovery<String> owner = suite.closing(builderAt(suite, base).build());
        owner.start();
        owner.registerService(instance("one", 8001));
        owner.registerService(instance("two", 8002));

        List<Consumer> consumers = List.of(
                Consumer.start(suite, builderAt(suite, base)),
                Consumer.start(suite, builderAt(suite, base).serializer(new OldSerializer())));
        awaitAll(consumers, "one", "two");

        String override = "/v1/policies/overrides/" + suite.root;
        String terms = "{\"pattern\":\"%s/web/one\",\"status\":\"out_of_service\",\"reason\":\"a test\"}";
        http("PUT", override, null, terms.formatted(base));
        awaitAll(consumers, "two");

        owner.updateService(instance("one", 9001));
        ServiceInstance<String> own = owner.queryForInstance("web", "one");
        Suite.that(own.isEnabled(), "the owner reads what it wrote");
        owner.updateService(own);
        awaitAll(consumers, "two");
        http("DELETE", override, null, null);
        awaitAll(consumers, "one", "two");

        http("POST", "/v1/drain", null, "{\"instance\":\"%s/web/two\",\"deadline_ms\":600000}".formatted(base));
        awaitAll(consumers, "one");
        owner.unregisterService(instance("two", 8002));
        owner.registerService(instance("three", 8002));
        awaitAll(consumers, "one", "three");
    }

    private static void redeploy(Suite suite) throws Exception {
        String base = "/ns/" + suite.root + "/services";
        String path = base + "/web/one";
        String drain = "{\"instance\":\"%s\",\"deadline_ms\":600000,\"wait\":\"none\"}".formatted(path);

        // The HTTP requests go to the first server, so that one has to stay up.
        String servers = Suite.SERVERS[1] + "," + Suite.SERVERS[2];
        CuratorFramework client =
                CuratorFrameworkFactory.newClient(servers, Suite.PATIENCE_MS, Suite.PATIENCE_MS, new RetryForever(20));
        suite.closing(client).start();
        ServiceDiscovery<String> owner =
                suite.closing(ServiceDiscoveryBuilder.builder(String.class).client(client).basePath(base).build());
        owner.start();
        ServiceInstance<String> one = instance("one", 8001);
        owner.registerService(one);
        owner.registerService(instance("two", 8002));
        Consumer consumer = Consumer.start(suite, builderAt(suite, base));

        http("POST", "/v1/drain", null, drain);
        consumer.await("two");
        owner.registerService(one);
        String repeated = http("GET", "/v1/services/web?consistency=linearizable&namespace=" + suite.root, null, null);
        Suite.that(repeated.contains("\"out_of_service\""), repeated);

        owner.unregisterService(one);
        one = instance("one", 8001);
        owner.registerService(one);
        consumer.await("one", "two");

        http("POST", "/v1/drain", null, drain);
        consumer.await("two");
        Stat drained = client.checkExists().forPath(path);
        Stat other = client.checkExists().forPath(base + "/web/two");
        Suite.kill(Suite.serverOf(client));
        Stat recreated = awaitRecreation(client, path, drained);
        awaitRecreation(client, base + "/web/two", other);
        Suite.same(drained.getEphemeralOwner(), recreated.getEphemeralOwner());
        String listed = http("GET", "/v1/services/web?consistency=linearizable&namespace=" + suite.root, null, null);
        Suite.that(listed.contains("\"out_of_service\""), listed);

        owner.unregisterService(one);
        owner.registerService(instance("one", 8001));
        Suite.await("the restarted instance", () -> ids(consumer.cache()).equals(Set.of("one", "two")));
    }

    private static void overriddenWhileAway(Suite suite) throws Exception {
        String base = "/ns/" + suite.root + "/services";
        ServiceDiscovery<String> owner = suite.closing(builderAt(suite, base, Suite.SERVERS[0]).build());
        owner.start();
        owner.registerService(
                ServiceInstance.<String>builder()
                        .name("web")
                        .id("one")
                        .address("10.0.0.1")
                        .port(8001)
                        .serviceType(ServiceType.STATIC)
                        .build());
        owner.registerService(instance("two", 8002));
        Consumer consumer = Consumer.start(suite, builderAt(suite, base, Suite.SERVERS[1]));
        consumer.await("one", "two");

        Suite.kill(2);
        String override = "/v1/policies/overrides/" + suite.root;
        String terms = "{\"pattern\":\"%s/web/one\",\"status\":\"out_of_service\",\"reason\":\"a test\"}";
        http("PUT", override, null, terms.formatted(base));
        Suite.await("the override", () -> ids(owner.queryForInstances("web")).equals(Set.of("two")));
        Suite.startAll();
        consumer.await("two");
        Suite.that(owner.queryForInstance("web", "one") != null, "the provider can still read its instance");

        http("DELETE", override, null, null);
        consumer.await("one", "two");
    }

    private static void repairedWhileAway(Suite suite) throws Exception {
        String base = "/ns/" + suite.root + "/services";
        String entry = "/v1/znodes" + base + "/web/providers/two";
        registerOverHttp(suite, "one", 8001);
        http("POST", entry, null, "{}");
        Consumer consumer = Consumer.start(suite, builderAt(suite, base, Suite.SERVERS[1]));
        consumer.await("one");

        Suite.kill(2);
        http("PUT", entry, null, "{\"host\":\"127.0.0.1\",\"port\":8002}");
        Suite.startAll();
        consumer.await("one", "two");
    }

    private static void failingProbes(Suite suite) throws Exception {
        String base = "/ns/" + suite.root + "/services";
        InetAddress host = InetAddress.getByName("127.0.0.1");
        ServerSocket healthy = suite.closing(new ServerSocket(0, 1_000, host));
        // This port never listens. If it stopped listening, its provider could be hidden as dead instead.
        Socket failing = suite.closing(new Socket());
        failing.bind(new InetSocketAddress(host, 0));

        registerOverHttp(suite, "healthy", healthy.getLocalPort());
        registerOverHttp(suite, "failing", failing.getLocalPort());
        Consumer consumer = Consumer.start(suite, builderAt(suite, base));
        consumer.await("healthy", "failing");

        String policy = "/v1/policies/probe/" + suite.root;
        String terms = """
                {"pattern":"%s/**","probe":"tcp","on":"continuous","networks":["127.0.0.1/32"],
                 "interval_ms":500,"fall":1,"reason":"a test"}""";
        http("PUT", policy, null, terms.formatted(base));
        Suite.await("the failed probe", () -> !consumer.discovery().queryForInstance("web", "failing").isEnabled());
        Suite.await("only the healthy one", () -> ids(consumer.provider().getAllInstances()).equals(Set.of("healthy")));

        // If all probes fail, all providers are enabled.
        http("DELETE", "/v1/znodes" + base + "/web/providers/healthy", null, null);
        consumer.await("failing");
        http("DELETE", policy, null, null);
    }

    private static void registerOverHttp(Suite suite, String id, int port) throws Exception {
        String token = field("token", http("POST", "/v1/sessions", null, "{\"timeout_ms\":60000}"));
        String session = token.substring(0, token.indexOf('.'));
        suite.<AutoCloseable>closing(() -> http("DELETE", "/v1/sessions/" + session, token, null));

        String provider = "{\"id\":\"%s\",\"host\":\"127.0.0.1\",\"port\":%d}".formatted(id, port);
        http("POST", "/v1/ns/" + suite.root + "/services/web/providers", token, provider);
    }

    private static Stat awaitRecreation(CuratorFramework client, String path, Stat before) throws Exception {
        Stat[] current = new Stat[1];
        Suite.await("a new znode at " + path, () -> {
            current[0] = client.checkExists().forPath(path);
            return current[0] != null && current[0].getCzxid() != before.getCzxid();
        });
        return current[0];
    }

    private static void awaitAll(List<Consumer> consumers, String... expected) throws Exception {
        for (Consumer consumer : consumers) {
            consumer.await(expected);
        }
    }

    private static String http(String method, String path, String token, String body) throws Exception {
        URI uri = URI.create("http://" + System.getenv("ROOST_HTTP").split(",")[0] + path);
        HttpRequest.BodyPublisher content =
                body == null ? HttpRequest.BodyPublishers.noBody() : HttpRequest.BodyPublishers.ofString(body);
        HttpRequest.Builder request =
                HttpRequest.newBuilder(uri).header("Content-Type", "application/json").method(method, content);
        if (token != null) {
            request.header("Roost-Session", token);
        }
        HttpResponse<String> answer =
                HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.ofString());
        Suite.that(answer.statusCode() / 100 == 2, method + " " + path + ": " + answer.body());
        return answer.body();
    }

    private static String field(String name, String json) {
        return json.replaceAll("(?s).*\"" + name + "\"\\s*:\\s*\"([^\"]*)\".*", "$1");
    }

    private static Set<String> ids(ServiceCache<String> cache) {
        return ids(cache.getInstances());
    }

    private static Set<String> ids(Collection<ServiceInstance<String>> instances) {
        return instances.stream().map(ServiceInstance::getId).collect(Collectors.toSet());
    }
}
