package example;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import okhttp3.OkHttpClient;
import okhttp3.Request;
import okhttp3.Response;
import okhttp3.sse.EventSource;
import okhttp3.sse.EventSourceListener;
import okhttp3.sse.EventSources;

/** Follows the children of a znode with OkHttp. */
public final class OkHttpConsumer extends EventSourceListener {
  private final Children children;
  private final CompletableFuture<Object> end = new CompletableFuture<>();

  private OkHttpConsumer(Children children) {
    this.children = children;
  }

  /** The argument is the URL of the watch. */
  public static void main(String[] args) throws InterruptedException {
    // The default of 10 s is no longer than the interval between two keep-alives.
    OkHttpClient client = new OkHttpClient.Builder().readTimeout(Duration.ofSeconds(30)).build();
    Children children = new Children();

    // The library never reconnects.
    while (true) {
      Request request =
          new Request.Builder().url(args[0]).header("Last-Event-ID", children.lastId()).build();
      OkHttpConsumer consumer = new OkHttpConsumer(children);
      EventSources.createFactory(client).newEventSource(request, consumer);

      System.err.println("reconnecting after: " + consumer.end.join());
      Thread.sleep(1_000);
    }
  }

  @Override
  public void onEvent(EventSource source, String id, String name, String data) {
    children.apply(name, data, id);
  }

  @Override
  public void onClosed(EventSource source) {
    end.complete("the end of the stream");
  }

  @Override
  public void onFailure(EventSource source, Throwable error, Response response) {
    end.complete(error != null ? error : response);
  }
}
