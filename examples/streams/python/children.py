"""The list of a znode's children, from the events of a watch."""

import json


class Children:
    def __init__(self) -> None:
        self.folder = ""
        self.paths: set[str] = set()
        # The ID to resume from. It is empty before the first snapshot.
        self.last_id = ""

    def apply(self, name: str, data: str, event_id: str) -> None:
        """Handles one event, and prints the list if it has changed."""
        if name == "snapshot":
            (watch,) = json.loads(data)["watches"]
            self.folder = watch["path"]
            self.paths = {znode["path"] for znode in watch["znodes"]}
        elif name == "change":
            for change in json.loads(data)["changes"]:
                if change["kind"] == "deleted":
                    self.paths.discard(change["path"])
                elif change["path"] != self.folder:
                    self.paths.add(change["path"])

        self.last_id = event_id or self.last_id
        if name in ("snapshot", "change"):
            print(*sorted(self.paths), flush=True)
