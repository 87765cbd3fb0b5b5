// Package children keeps the list of a znode's children, from the events of a watch.
package children

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// A List is the set of the children's paths.
type List struct {
	folder string
	paths  map[string]bool
}

type event struct {
	Watches []struct {
		Path   string
		Znodes []struct{ Path string }
	}
	Changes []struct{ Kind, Path string }
}

// Apply handles one event, and prints the list if it has changed.
func (l *List) Apply(name string, data []byte) error {
	if name != "snapshot" && name != "change" {
		return nil
	}
	var e event
	if err := json.Unmarshal(data, &e); err != nil {
		return fmt.Errorf("invalid %s event: %w", name, err)
	}

	if name == "snapshot" {
		l.folder, l.paths = e.Watches[0].Path, map[string]bool{}
		for _, znode := range e.Watches[0].Znodes {
			l.paths[znode.Path] = true
		}
	}
	for _, change := range e.Changes {
		if change.Kind == "deleted" {
			delete(l.paths, change.Path)
		} else if change.Path != l.folder {
			l.paths[change.Path] = true
		}
	}

	fmt.Println(strings.Join(slices.Sorted(maps.Keys(l.paths)), " "))
	return nil
}
