import com.netflix.appinfo.ApplicationInfoManager;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.springframework.cloud.commons.util.InetUtils;
import org.springframework.cloud.commons.util.InetUtilsProperties;
import org.springframework.cloud.netflix.eureka.EurekaClientConfigBean;
import org.springframework.cloud.netflix.eureka.EurekaInstanceConfigBean;
import org.springframework.cloud.netflix.eureka.InstanceInfoFactory;

/**
 * The settings of one client. Everything else has Spring Cloud's defaults.
 *
 * @param site the client's zone, starting at 1
 * @param servers the address of each zone's server
 * @param port the port of a provider, or 0 for a consumer
 */
record Settings(
    String service, String name, int site, List<String> servers, int port, int leaseSeconds) {
  private static final InetUtils LOOPBACK =
      new InetUtils(new InetUtilsProperties()) {
        @Override
        public HostInfo findFirstNonLoopbackHostInfo() {
          HostInfo host = new HostInfo("127.0.0.1");
          host.setIpAddress("127.0.0.1");
          return host;
        }
      };

  static String url(String address) {
    return "http://" + address + "/eureka/";
  }

  boolean isProvider() {
    return port != 0;
  }

  /** Returns the time between heartbeats or fetches. A lease of 90 s gives the default of 30 s. */
  private int intervalSeconds() {
    return leaseSeconds / 3;
  }

  EurekaClientConfigBean clientConfig() {
    EurekaClientConfigBean config = new EurekaClientConfigBean();
    config.setRegisterWithEureka(isProvider());
    config.setFetchRegistry(!isProvider());
    config.setRegistryFetchIntervalSeconds(intervalSeconds());

    // A client prefers the server of the first zone.
    List<String> zones = new ArrayList<>();
    config.getServiceUrl().clear();
    for (int offset = 0; offset < servers.size(); offset++) {
      int index = (site - 1 + offset) % servers.size();
      zones.add("zone-" + index);
      config.getServiceUrl().put("zone-" + index, url(servers.get(index)));
    }
    config.setAvailabilityZones(Map.of(config.getRegion(), String.join(",", zones)));
    return config;
  }

  ApplicationInfoManager application() {
    EurekaInstanceConfigBean config = new EurekaInstanceConfigBean(LOOPBACK);
    config.setAppname(service);
    config.setVirtualHostName(service);
    config.setInstanceId(name);
    config.setNonSecurePort(port);
    config.getMetadataMap().put("site", String.valueOf(site));

    config.setLeaseRenewalIntervalInSeconds(intervalSeconds());
    config.setLeaseExpirationDurationInSeconds(leaseSeconds);
    return new ApplicationInfoManager(config, new InstanceInfoFactory().create(config));
  }
}
