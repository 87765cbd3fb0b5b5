package example;

import java.util.List;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.loadbalancer.annotation.LoadBalancerClients;
import org.springframework.cloud.loadbalancer.cache.LoadBalancerCacheManager;
import org.springframework.cloud.loadbalancer.core.CachingServiceInstanceListSupplier;
import org.springframework.cloud.loadbalancer.core.DelegatingServiceInstanceListSupplier;
import org.springframework.cloud.loadbalancer.core.ServiceInstanceListSupplier;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Configuration;
import reactor.core.publisher.Flux;

/**
 * Keeps calling the last known instances of a service while lookups fail or find none.
 *
 * <p>Spring Cloud LoadBalancer turns a failed lookup into an empty list, so calls fail. The Eureka
 * and Nacos clients keep their own lists, so only ZooKeeper and Consul clients need this class.
 */
class KeepLastList implements BeanPostProcessor {
  private final ApplicationContext context;

  KeepLastList(ApplicationContext context) {
    this.context = context;
  }

  @Override
  public Object postProcessAfterInitialization(Object bean, String name) {
    // The fallback goes behind the cache, so that not every call waits for a lookup to fail.
    if (bean instanceof CachingServiceInstanceListSupplier cached) {
      LoadBalancerCacheManager caches = context.getBean(LoadBalancerCacheManager.class);
      return new CachingServiceInstanceListSupplier(new Fallback(cached.getDelegate()), caches);
    }
    return bean;
  }

  /** Adds this class to the load balancer of every service that the application calls. */
  @Configuration
  @ConditionalOnProperty("keep-last-list")
  @LoadBalancerClients(defaultConfiguration = KeepLastList.class)
  static class Activation {}

  private static class Fallback extends DelegatingServiceInstanceListSupplier {
    private volatile List<ServiceInstance> last = List.of();

    Fallback(ServiceInstanceListSupplier lookup) {
      super(lookup);
    }

    @Override
    public Flux<List<ServiceInstance>> get() {
      return delegate.get().map(this::orLast);
    }

    private List<ServiceInstance> orLast(List<ServiceInstance> found) {
      if (!found.isEmpty()) {
        last = found;
      }
      return last;
    }
  }
}
