package example;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.loadbalancer.LoadBalanced;
import org.springframework.context.annotation.Bean;
import org.springframework.web.client.RestTemplate;

/** Runs as a provider or as a consumer, depending on the active profiles. */
@SpringBootApplication
public class Application {
  /** Starts the web server, and registers it with the registry. */
  public static void main(String[] args) {
    SpringApplication.run(Application.class, args);
  }

  /** Returns an HTTP client that treats the host of a URL as the name of a service. */
  @Bean
  @LoadBalanced
  RestTemplate loadBalancedClient() {
    return new RestTemplate();
  }
}
