import java.lang.reflect.Method;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Comparator;
import org.openapitools.client.ApiClient;
import org.openapitools.client.api.*;
import org.openapitools.client.model.*;

/** Uses a client that openapi-generator has made. The arguments are a URL, a user, a password and a name for what it creates. */
public class GeneratedClient {
    public static void main(String[] args) throws Exception {
        ApiClient client = new ApiClient().setBasePath(args[0]);
        client.setUsername(args[1]);
        client.setPassword(args[2]);
        String name = args[3];
        Cluster cluster = call(new ClusterApi(client), "getCluster");
        expect(1, cluster.getMembers().size());

        ZnodesApi znodes = new ZnodesApi(client);
        Multi multi = new Multi()
                .addOpsItem(new Op().op(Op.OpEnum.CREATE).path("/" + name))
                .addOpsItem(new Op().op(Op.OpEnum.SET).path("/" + name).data("hi"));
        call(znodes, "multi", multi);

        Path data = Files.write(Path.of("data"), new byte[] {'h', 'i', (byte) 0xff});
        call(znodes, "createZnode", name + "/bytes", data.toFile());
        Znode znode = call(znodes, "getZnode", name + "/bytes");
        expect("aGn/", znode.getData());

        SessionOpened session = call(new SessionsApi(client), "openSession", new OpenSession().timeoutMs(60_000));
        ServicesApi services = new ServicesApi(client);
        call(services, "registerProvider", name, session.getToken(), new Registration().host("127.0.0.1").port(80));
        ServiceAnswer service = call(services, "getService", name);
        expect(80, service.getProviders().get(0).getPort());

        LockAcquired lock = call(new LocksApi(client), "acquireLock", name + "/lock", session.getToken(), data.toFile());
        expect(true, lock.getToken() > 0);
    }

    /** Passes null for all optional parameters, so that a new one does not break this test. */
    @SuppressWarnings("unchecked")
    private static <T> T call(Object api, String name, Object... required) throws Exception {
        Method method = Arrays.stream(api.getClass().getMethods())
                .filter(candidate -> candidate.getName().equals(name))
                .min(Comparator.comparingInt(Method::getParameterCount))
                .orElseThrow();
        return (T) method.invoke(api, Arrays.copyOf(required, method.getParameterCount()));
    }

    private static void expect(Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }
}
