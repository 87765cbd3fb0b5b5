import com.netflix.appinfo.InstanceInfo;
import com.netflix.discovery.shared.resolver.DefaultEndpoint;
import com.netflix.discovery.shared.transport.EurekaHttpClient;
import com.netflix.discovery.shared.transport.EurekaHttpResponse;
import java.io.OutputStream;
import java.io.PrintStream;
import java.util.List;
import java.util.function.Supplier;

/**
 * Sends every kind of request to every server, so that a run does not measure class loading. It
 * also proves that each server replicates to all others.
 */
final class WarmUp {
  private static final String APP = "WARM-UP";
  private static final int READS = 20;
  private static final int POLL_MILLIS = 200;

  private WarmUp() {}

  static void run(List<String> addresses) throws InterruptedException {
    Settings consumer = new Settings(APP, "consumer", 1, addresses, 0, 90);
    Report discarded = new Report(new PrintStream(OutputStream.nullOutputStream()));
    new Member(consumer, discarded).stop(false);

    var transport =
        new ObservedTransport(consumer, discarded)
            .newTransportClientFactory(
                consumer.clientConfig(), List.of(), consumer.application().getInfo());
    List<EurekaHttpClient> servers =
        addresses.stream()
            .map(Settings::url)
            .map(DefaultEndpoint::new)
            .map(transport::newClient)
            .toList();

    for (int site = 1; site <= servers.size(); site++) {
      // A registry may probe the instance, so it gets a port that is open: the server's own.
      int port = Integer.parseInt(addresses.get(site - 1).split(":")[1]);
      Settings provider = new Settings(APP, "provider-" + site, site, addresses, port, 90);
      exercise(servers.get(site - 1), provider.application().getInfo(), servers);
    }
    transport.shutdown();
  }

  private static void exercise(
      EurekaHttpClient server, InstanceInfo instance, List<EurekaHttpClient> all)
      throws InterruptedException {
    server.sendHeartBeat(APP, instance.getId(), instance, null);
    write(() -> server.register(instance));
    awaitStatus(all, instance, 200);

    for (int read = 0; read < READS; read++) {
      server.getApplications();
      server.getDelta();
    }

    write(() -> server.cancel(APP, instance.getId()));
    awaitStatus(all, instance, 404);
  }

  /** Repeats a write for as long as the server is unavailable, as it is during an election. */
  private static void write(Supplier<EurekaHttpResponse<Void>> request)
      throws InterruptedException {
    while (request.get().getStatusCode() >= 500) {
      System.err.println("a write of the warm-up has failed, and is repeated");
      Thread.sleep(POLL_MILLIS);
    }
  }

  /** Waits until a lookup has this status at all servers. The suite limits the time. */
  private static void awaitStatus(List<EurekaHttpClient> servers, InstanceInfo instance, int status)
      throws InterruptedException {
    for (EurekaHttpClient server : servers) {
      while (server.getInstance(APP, instance.getId()).getStatusCode() != status) {
        Thread.sleep(POLL_MILLIS);
      }
    }
  }
}
