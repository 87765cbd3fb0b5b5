import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import org.slf4j.LoggerFactory;

/**
 * Runs many of Netflix's Eureka clients in one JVM, for the chaos suite. The arguments are the
 * lease duration in seconds and the servers' addresses.
 *
 * <p>Each line of standard input is a command, and {@link Report} writes what the clients see:
 *
 * <pre>
 * clock MICROSECONDS
 * provide NAME SITE ADDRESS,ADDRESS,… PORT
 * consume NAME SITE ADDRESS,ADDRESS,…
 * leave NAME
 * halt NAME
 * </pre>
 */
public final class Fleet {
  /** Starting or stopping a client blocks while the servers are unreachable. */
  private static final Executor NEW_THREAD = task -> new Thread(task).start();

  private final Map<String, CompletableFuture<Member>> members = new HashMap<>();
  private final Report report = new Report(System.out);
  private final int leaseSeconds;

  private Fleet(int leaseSeconds) {
    this.leaseSeconds = leaseSeconds;
  }

  /** Warms up, and executes commands until standard input ends. */
  public static void main(String[] args) throws InterruptedException {
    final Fleet fleet = new Fleet(Integer.parseInt(args[0]));
    System.setOut(System.err);
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> fail(error));
    ((Logger) LoggerFactory.getLogger(Logger.ROOT_LOGGER_NAME)).setLevel(Level.ERROR);

    WarmUp.run(List.of(args[1].split(",")));
    fleet.report.ready();

    Scanner commands = new Scanner(System.in);
    while (commands.hasNextLine()) {
      fleet.execute(commands.nextLine().split(" "));
    }
    System.exit(0);
  }

  private void execute(String[] words) {
    switch (words[0]) {
      case "clock" -> report.setClock(Long.parseLong(words[1]));
      case "provide" -> start(words, Integer.parseInt(words[4]));
      case "consume" -> start(words, 0);
      case "leave" -> stop(words[1], true);
      case "halt" -> stop(words[1], false);
      default -> throw new IllegalArgumentException("unknown command " + words[0]);
    }
  }

  private void start(String[] words, int port) {
    int site = Integer.parseInt(words[2]);
    List<String> servers = List.of(words[3].split(","));
    Settings settings = new Settings(Member.SERVICE, words[1], site, servers, port, leaseSeconds);

    var member = CompletableFuture.supplyAsync(() -> new Member(settings, report), NEW_THREAD);
    members.put(settings.name(), member.exceptionally(Fleet::fail));
  }

  private void stop(String name, boolean deregisters) {
    members
        .remove(name)
        .thenAcceptAsync(member -> member.stop(deregisters), NEW_THREAD)
        .exceptionally(Fleet::fail);
  }

  /** Ends the run, because a broken client would count against the registry. */
  private static <T> T fail(Throwable error) {
    error.printStackTrace();
    System.exit(1);
    return null;
  }
}
