import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.stream.Collectors;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.cache.ChildData;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.retry.RetryForever;

/**
 * Keeps a CuratorCache of one path, for the suite `guarantees`. For each line on stdin, it prints
 * the names of the cached children.
 *
 * <pre>java CacheReader ADDRESS PATH</pre>
 */
public final class CacheReader {
    /** Long enough that the session survives every disconnection of a test. */
    private static final int SESSION_MS = 60_000;

    public static void main(String[] args) throws Exception {
        String prefix = args[1] + "/";
        CuratorFramework client = CuratorFrameworkFactory.builder()
            .connectString(args[0])
            // Otherwise Curator would learn the servers' own addresses and bypass the test's relay.
            .ensembleTracker(false)
            .sessionTimeoutMs(SESSION_MS)
            .retryPolicy(new RetryForever(100))
            .build();
        client.start();

        CuratorCache cache = CuratorCache.build(client, args[1]);
        cache.start();

        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        while (input.readLine() != null) {
            System.out.println(cache.stream()
                .map(ChildData::getPath)
                .filter(path -> path.startsWith(prefix))
                .map(path -> path.substring(prefix.length()))
                .sorted()
                .collect(Collectors.joining(" ")));
        }
        System.exit(0);
    }
}
