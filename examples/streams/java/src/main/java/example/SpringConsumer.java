package example;

import java.net.URI;
import java.time.Duration;
import org.springframework.core.ParameterizedTypeReference;
import org.springframework.http.codec.ServerSentEvent;
import org.springframework.web.reactive.function.client.WebClient;
import reactor.core.publisher.Flux;

/** Follows the children of a znode with Spring's WebClient. */
public final class SpringConsumer {
  private static final ParameterizedTypeReference<ServerSentEvent<String>> EVENT =
      new ParameterizedTypeReference<>() {};

  private SpringConsumer() {}

  /** The argument is the URL of the watch. */
  public static void main(String[] args) {
    // A snapshot is a single line, and the default limit is 256 KiB.
    WebClient client =
        WebClient.builder()
            .codecs(codecs -> codecs.defaultCodecs().maxInMemorySize(64 << 20))
            .build();
    Children children = new Children();

    // The library never reconnects. With defer, each repetition sends the latest ID.
    Flux.defer(() -> open(client, URI.create(args[0]), children.lastId()))
        .timeout(Duration.ofSeconds(30))
        .doOnNext(event -> children.apply(event.event(), event.data(), event.id()))
        .doOnError(error -> System.err.println("reconnecting after: " + error))
        .onErrorComplete()
        .repeatWhen(ends -> ends.delayElements(Duration.ofSeconds(1)))
        .blockLast();
  }

  private static Flux<ServerSentEvent<String>> open(WebClient client, URI url, String lastId) {
    return client.get().uri(url).header("Last-Event-ID", lastId).retrieve().bodyToFlux(EVENT);
  }
}
