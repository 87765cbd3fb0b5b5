package example;

import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Profile;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestTemplate;

/** Calls one instance of a service for each request, and returns its reply. */
@RestController
@Profile("consumer")
class Consumer {
  private final RestTemplate client;
  private final String url;

  Consumer(RestTemplate client, @Value("${service}") String service) {
    this.client = client;
    this.url = "http://" + service + "/hello";
  }

  @GetMapping("/call")
  String call() {
    return client.getForObject(url, String.class);
  }
}
