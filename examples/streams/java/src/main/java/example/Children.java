package example;

import java.util.SortedSet;
import java.util.TreeSet;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;

/** The list of a znode's children, from the events of a watch. */
final class Children {
  private final SortedSet<String> paths = new TreeSet<>();
  private String folder;
  private String lastId = "";

  /** Returns the ID to resume from, which is empty before the first snapshot. */
  synchronized String lastId() {
    return lastId;
  }

  /** Handles one event, and prints the list if it has changed. */
  synchronized void apply(String name, String data, String id) {
    if ("snapshot".equals(name)) {
      JsonNode watch = JsonMapper.shared().readTree(data).get("watches").get(0);
      folder = watch.get("path").asString();
      paths.clear();
      watch.get("znodes").forEach(znode -> paths.add(znode.get("path").asString()));
      System.out.println(String.join(" ", paths));
    } else if ("change".equals(name)) {
      JsonMapper.shared().readTree(data).get("changes").forEach(this::applyChange);
      System.out.println(String.join(" ", paths));
    }

    if (id != null) {
      lastId = id;
    }
  }

  private void applyChange(JsonNode change) {
    String path = change.get("path").asString();
    if (change.get("kind").asString().equals("deleted")) {
      paths.remove(path);
    } else if (!path.equals(folder)) {
      paths.add(path);
    }
  }
}
