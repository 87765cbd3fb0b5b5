import com.netflix.appinfo.InstanceInfo;
import com.netflix.discovery.EurekaClientConfig;
import com.netflix.discovery.shared.resolver.EurekaEndpoint;
import com.netflix.discovery.shared.transport.EurekaHttpClient;
import com.netflix.discovery.shared.transport.EurekaHttpResponse;
import com.netflix.discovery.shared.transport.TransportClientFactory;
import com.netflix.discovery.shared.transport.decorator.EurekaHttpClientDecorator;
import java.net.URI;
import java.util.Collection;
import java.util.Optional;
import java.util.Set;
import javax.net.ssl.HostnameVerifier;
import javax.net.ssl.SSLContext;
import org.springframework.cloud.netflix.eureka.TimeoutProperties;
import org.springframework.cloud.netflix.eureka.http.DefaultEurekaClientHttpRequestFactorySupplier;
import org.springframework.cloud.netflix.eureka.http.RestClientDiscoveryClientOptionalArgs;
import org.springframework.cloud.netflix.eureka.http.RestClientTransportClientFactories;
import org.springframework.web.client.RestClient;

/**
 * Spring Cloud's default HTTP transport, which also reports the outcome of each request.
 *
 * <p>The Jersey transport would be unfair to Eureka. It cannot parse the 404 with which Spring's
 * server rejects a heartbeat, so an evicted instance would not register again.
 */
final class ObservedTransport extends RestClientTransportClientFactories {
  private final Settings settings;
  private final Report report;

  ObservedTransport(Settings settings, Report report) {
    super(
        new RestClientDiscoveryClientOptionalArgs(
            new DefaultEurekaClientHttpRequestFactorySupplier(new TimeoutProperties(), Set.of()),
            RestClient::builder));
    this.settings = settings;
    this.report = report;
  }

  @Override
  public TransportClientFactory newTransportClientFactory(
      EurekaClientConfig config,
      Collection<Void> filters,
      InstanceInfo instance,
      Optional<SSLContext> tls,
      Optional<HostnameVerifier> verifier) {
    var factory = super.newTransportClientFactory(config, filters, instance, tls, verifier);
    return new TransportClientFactory() {
      @Override
      public EurekaHttpClient newClient(EurekaEndpoint endpoint) {
        String address = URI.create(endpoint.getServiceUrl()).getAuthority();
        return observe(factory.newClient(endpoint), settings.servers().indexOf(address) + 1);
      }

      @Override
      public void shutdown() {
        factory.shutdown();
      }
    };
  }

  private EurekaHttpClient observe(EurekaHttpClient client, int node) {
    return new EurekaHttpClientDecorator() {
      @Override
      protected <R> EurekaHttpResponse<R> execute(RequestExecutor<R> request) {
        long startMicros = report.nowMicros();
        int status = 0;
        try {
          EurekaHttpResponse<R> response = request.execute(client);
          status = response.getStatusCode();
          return response;
        } finally {
          report.request(settings, node, request.getRequestType(), startMicros, status);
        }
      }

      @Override
      public void shutdown() {
        client.shutdown();
      }
    };
  }
}
