package com.example.greeter.consumer;

import com.example.greeter.Greeter;
import java.io.IOException;
import org.apache.dubbo.config.annotation.DubboReference;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.annotation.Bean;

/** Finds the providers of {@link Greeter} in the registry, and calls them on request. */
@SpringBootApplication
public class Consumer {
  @DubboReference private Greeter greeter;

  /** Runs the consumer until the process is stopped. */
  public static void main(String[] args) {
    new SpringApplicationBuilder(Consumer.class).profiles("consumer").run(args);
  }

  @Bean
  CallServer callServer(@Value("${PORT:8080}") int port) throws IOException {
    return new CallServer(greeter, port);
  }
}
