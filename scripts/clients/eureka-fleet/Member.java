import com.netflix.appinfo.ApplicationInfoManager;
import com.netflix.appinfo.InstanceInfo.InstanceStatus;
import com.netflix.discovery.DiscoveryClient;
import org.springframework.cloud.netflix.eureka.EurekaClientConfigBean;

/** A provider or a consumer, with its own {@link DiscoveryClient}. */
final class Member {
  static final String SERVICE = "web";

  private final EurekaClientConfigBean config;
  private final DiscoveryClient client;

  Member(Settings settings, Report report) {
    ApplicationInfoManager application = settings.application();
    config = settings.clientConfig();
    client = new DiscoveryClient(application, config, new ObservedTransport(settings, report));

    if (settings.isProvider()) {
      // Spring does this once its web server has started, and the client then registers.
      application.setInstanceStatus(InstanceStatus.UP);
    } else {
      client.registerEventListener(event -> reportList(settings, report));
      reportList(settings, report);
    }
  }

  private synchronized void reportList(Settings settings, Report report) {
    report.list(settings, client.getInstancesByVipAddress(SERVICE, false));
  }

  void stop(boolean deregisters) {
    config.setShouldUnregisterOnShutdown(deregisters);
    client.shutdown();
  }
}
