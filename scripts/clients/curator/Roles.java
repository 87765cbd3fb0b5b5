import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.cache.PathChildrenCache;
import org.apache.curator.retry.RetryForever;
import org.apache.curator.x.discovery.ServiceDiscovery;
import org.apache.curator.x.discovery.ServiceDiscoveryBuilder;
import org.apache.curator.x.discovery.ServiceInstance;
import org.apache.curator.x.discovery.ServiceProvider;

/**
 * The owner and a consumer of one service, for the suite `roles`. Each line on stdin is a command:
 * `register`, `unregister` or `count`. The response is the number of instances that the consumer's
 * ServiceProvider and its PathChildrenCache know.
 *
 * <pre>java Roles ADDRESS SERVICE OWNER:PASSWORD CONSUMER:PASSWORD</pre>
 */
public final class Roles {
    private static CuratorFramework connect(String address, String login) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.builder()
            .connectString(address)
            .authorization("digest", login.getBytes())
            .retryPolicy(new RetryForever(100))
            .build();
        client.start();
        client.blockUntilConnected();
        return client;
    }

    private static ServiceDiscovery<Void> discover(CuratorFramework client) throws Exception {
        ServiceDiscovery<Void> discovery =
            ServiceDiscoveryBuilder.builder(Void.class).client(client).basePath("/services").build();
        discovery.start();
        return discovery;
    }

    @SuppressWarnings("deprecation")
    private static void run(String address, String service, String ownerLogin, String consumerLogin) throws Exception {
        CuratorFramework consumer = connect(address, consumerLogin);
        ServiceProvider<Void> provider = discover(consumer).serviceProviderBuilder().serviceName(service).build();
        provider.start();
        PathChildrenCache cache = new PathChildrenCache(consumer, "/services/" + service, true);
        cache.start(PathChildrenCache.StartMode.BUILD_INITIAL_CACHE);

        ServiceDiscovery<Void> owner = discover(connect(address, ownerLogin));
        ServiceInstance<Void> instance =
            ServiceInstance.<Void>builder().name(service).address("127.0.0.1").port(9001).build();

        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String command; (command = input.readLine()) != null; ) {
            if (command.equals("register")) {
                owner.registerService(instance);
            } else if (command.equals("unregister")) {
                owner.unregisterService(instance);
            }
            System.out.println(provider.getAllInstances().size() + " " + cache.getCurrentData().size());
        }
    }

    public static void main(String[] args) {
        // Netty's threads would keep the process alive.
        try {
            run(args[0], args[1], args[2], args[3]);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }
}
