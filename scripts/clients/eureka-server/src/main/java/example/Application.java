package example;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.netflix.eureka.server.EnableEurekaServer;

/** Netflix's Eureka server, from which the migration test moves an application to roost. */
@SpringBootApplication
@EnableEurekaServer
public class Application {
  /** Starts the server. */
  public static void main(String[] args) {
    SpringApplication.run(Application.class, args);
  }
}
