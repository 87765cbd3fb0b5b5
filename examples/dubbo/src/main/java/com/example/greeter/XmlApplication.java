package com.example.greeter;

import org.springframework.context.support.ClassPathXmlApplicationContext;

/** Runs the provider or the consumer from Dubbo's classic XML, without Spring Boot. */
public class XmlApplication {
  /** Loads {@code provider.xml} or {@code consumer.xml}, and runs until the process is stopped. */
  public static void main(String[] args) throws InterruptedException {
    new ClassPathXmlApplicationContext(args).registerShutdownHook();
    Thread.currentThread().join();
  }
}
