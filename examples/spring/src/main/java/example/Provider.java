package example;

import org.springframework.beans.factory.annotation.Value;
import org.springframework.cloud.context.config.annotation.RefreshScope;
import org.springframework.context.annotation.Profile;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** Replies with a greeting. Spring recreates this bean when the configuration changes. */
@RestController
@RefreshScope
@Profile("provider")
class Provider {
  private final String greeting;
  private final int port;

  Provider(@Value("${greeting}") String greeting, @Value("${server.port}") int port) {
    this.greeting = greeting;
    this.port = port;
  }

  @GetMapping("/hello")
  String greet() {
    return greeting + " from port " + port + "\n";
  }
}
