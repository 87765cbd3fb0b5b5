package com.example.greeter.consumer;

import com.example.greeter.Greeter;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import org.apache.dubbo.common.status.Status;
import org.apache.dubbo.registry.status.RegistryStatusChecker;
import org.apache.dubbo.rpc.model.ApplicationModel;
import org.springframework.context.ApplicationListener;
import org.springframework.context.event.ContextRefreshedEvent;

/**
 * Serves {@code GET /call}, which makes one Dubbo call and returns the provider's reply, and {@code
 * GET /health}, which reports whether Dubbo is connected to the registry.
 */
public class CallServer implements ApplicationListener<ContextRefreshedEvent>, AutoCloseable {
  private final Greeter greeter;
  private final HttpServer server;

  /** Listens on a port of the loopback interface. */
  public CallServer(Greeter greeter, int port) throws IOException {
    this.greeter = greeter;
    server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), port), 0);
    server.createContext("/call", this::call);
    server.createContext("/health", CallServer::health);
  }

  @Override
  public void onApplicationEvent(ContextRefreshedEvent event) {
    // Dubbo's references are not ready while Spring is still creating beans.
    server.start();
  }

  @Override
  public void close() {
    server.stop(0);
  }

  private void call(HttpExchange exchange) throws IOException {
    try {
      respond(exchange, HttpURLConnection.HTTP_OK, greeter.greet());
    } catch (RuntimeException error) {
      respond(exchange, HttpURLConnection.HTTP_BAD_GATEWAY, error.toString());
    }
  }

  private static void health(HttpExchange exchange) throws IOException {
    Status registry = new RegistryStatusChecker(ApplicationModel.defaultModel()).check();
    boolean isConnected = registry.getLevel() == Status.Level.OK;
    int status = isConnected ? HttpURLConnection.HTTP_OK : HttpURLConnection.HTTP_UNAVAILABLE;
    respond(exchange, status, registry.getMessage());
  }

  private static void respond(HttpExchange exchange, int status, String text) throws IOException {
    byte[] body = (text + "\n").getBytes(StandardCharsets.UTF_8);
    try (exchange) {
      exchange.sendResponseHeaders(status, body.length);
      exchange.getResponseBody().write(body);
    }
  }
}
