package com.example.greeter.provider;

import org.apache.dubbo.config.spring.context.annotation.EnableDubbo;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.builder.SpringApplicationBuilder;

/** Registers {@link PortGreeter}, and serves it over Triple. */
@SpringBootApplication
@EnableDubbo
public class Provider {
  /** Runs the provider until the process is stopped. */
  public static void main(String[] args) {
    new SpringApplicationBuilder(Provider.class).profiles("provider").run(args);
  }
}
