import com.google.gson.Gson;
import com.netflix.appinfo.InstanceInfo;
import com.netflix.discovery.shared.transport.decorator.EurekaHttpClientDecorator.RequestType;
import java.io.PrintStream;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** Tells the chaos suite what the clients see, with one line of JSON for each event. */
final class Report {
  private final Gson gson = new Gson();
  private final PrintStream output;
  private volatile long originMicros;

  Report(PrintStream output) {
    this.output = output;
  }

  /** Adopts the suite's clock. The copy lags, so a lease never seems to start later than it did. */
  void setClock(long micros) {
    originMicros = System.nanoTime() / 1000 - micros;
  }

  long nowMicros() {
    return System.nanoTime() / 1000 - originMicros;
  }

  void ready() {
    write("ready");
  }

  /** Reports a request to a node. The status is 0 if there was no response. */
  void request(Settings client, int node, RequestType type, long startMicros, int status) {
    String what =
        switch (type) {
          case Register -> "register";
          case SendHeartBeat -> "renew";
          case Cancel -> "deregister";
          default -> "list";
        };

    Map<String, Object> fields = new HashMap<>();
    fields.put("provider", client.isProvider() ? client.name() : "");
    fields.put("site", client.site());
    fields.put("node", node);
    fields.put("what", what);
    fields.put("start_us", startMicros);
    fields.put("status", status);
    write(Map.of("request", fields));
  }

  /** Reports the instances that a consumer would call. */
  void list(Settings consumer, List<InstanceInfo> instances) {
    Map<String, List<Integer>> providers = new HashMap<>();
    for (InstanceInfo instance : instances) {
      int site = Integer.parseInt(instance.getMetadata().get("site"));
      providers.put(instance.getId(), List.of(instance.getPort(), site));
    }
    write(Map.of("list", Map.of("consumer", consumer.name(), "providers", providers)));
  }

  private void write(Object event) {
    output.println(gson.toJson(event));
  }
}
