package main

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/anishathalye/porcupine"
)

// never is when an unanswered request returns, so it can take effect at any time after its start.
// The visualization needs a number that JavaScript represents exactly.
const never = 1 << 50

// record is a line of a history. ../src/history/kv.rs defines the format.
type record struct {
	Process int
	Start   int64  `json:"start_us"`
	End     uint64 `json:"end_us"`
	// Call has a single entry, whose key is the verb.
	Call    map[string]arguments
	Outcome struct {
		Ok     *reply
		Failed *string
	}
}

type arguments struct {
	Key             string
	Keys            []string
	Value, From, To json.Number
	Writes          [][2]any
}

type reply struct {
	Read    struct{ Seen znode }
	ReadAll struct{ Seen []znode } `json:"read_all"`
	Refused string
}

type znode struct{ Value json.Number }

func readHistory(path string) ([]porcupine.Operation, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	decoder := json.NewDecoder(file)
	decoder.UseNumber()

	var history []porcupine.Operation
	for decoder.More() {
		var line record
		if err := decoder.Decode(&line); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		if len(line.Call) != 1 {
			return nil, fmt.Errorf("%s is not a history of registers", path)
		}

		for verb, args := range line.Call {
			operations, err := line.operations(verb, args)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", path, err)
			}
			history = append(history, operations...)
		}
	}
	return history, nil
}

// operations returns an operation for each znode that the request may have changed, or has observed.
func (line record) operations(verb string, args arguments) ([]porcupine.Operation, error) {
	if line.Outcome.Failed != nil {
		return nil, nil
	}

	status, end := unanswered, int64(never)
	if line.Outcome.Ok != nil {
		status, end = succeeded, int64(line.End)
		if line.Outcome.Ok.Refused != "" {
			status = line.Outcome.Ok.Refused
		}
	}

	var operations []porcupine.Operation
	add := func(sent request, received response) {
		operations = append(operations, porcupine.Operation{
			ClientId: line.Process, Call: line.Start, Return: end, Input: sent, Output: received,
		})
	}
	addRead := func(key string, seen znode) {
		add(request{verb: "read", key: key}, response{status: succeeded, value: value(seen.Value)})
	}

	switch verb {
	case "read_stale":
		// Such a read need not be linearizable.
	case "read":
		if status == succeeded || status == "no_node" {
			addRead(args.Key, line.Outcome.Ok.Read.Seen)
		}
	case "read_all":
		if status == succeeded {
			for index, seen := range line.Outcome.Ok.ReadAll.Seen {
				addRead(args.Keys[index], seen)
			}
		}
	case "create", "set", "delete":
		add(request{verb: verb, key: args.Key, value: value(args.Value)}, response{status: status})
	case "cas":
		sent := request{verb: verb, key: args.Key, expected: value(args.From), value: value(args.To)}
		add(sent, response{status: status})
	case "set_all":
		// The error of a transaction does not say which znode caused it.
		if status == succeeded || status == unanswered {
			for _, write := range args.Writes {
				sent := request{verb: "set", key: fmt.Sprint(write[0]), value: value(fmt.Sprint(write[1]))}
				add(sent, response{status: status})
			}
		}
	default:
		return nil, fmt.Errorf("unknown request %q", verb)
	}
	return operations, nil
}
