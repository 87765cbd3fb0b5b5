package com.example.greeter;

/** The interface that providers and consumers share. */
public interface Greeter {
  /** Returns a greeting that identifies the provider. */
  String greet();
}
