package main

import (
	"fmt"
	"maps"
	"slices"

	"github.com/anishathalye/porcupine"
)

// value is the state of a znode: its data as a decimal number, or absent.
type value string

const absent value = ""

// request is an operation on a single znode.
type request struct {
	verb     string
	key      string
	expected value
	value    value
}

type response struct {
	// status is succeeded, unanswered, or the name of an error in the history.
	status string
	value  value
}

const (
	succeeded  = "ok"
	unanswered = "unanswered"
)

var model = porcupine.Model{
	Partition: partitionByKey,
	Init:      func() any { return absent },
	Step: func(state, input, output any) (bool, any) {
		correct, next := execute(state.(value), input.(request))
		actual := output.(response)
		return actual.status == unanswered || actual == correct, next
	},
	DescribeOperation: func(input, output any) string {
		sent, received := input.(request), output.(response)
		return fmt.Sprintln(sent.verb, sent.key, sent.expected, sent.value, "->", received.status, received.value)
	},
}

// execute returns the response and the next state of a server that has only one copy of the znode.
func execute(state value, sent request) (response, value) {
	switch {
	case sent.verb == "read":
		return response{status: succeeded, value: state}, state
	case sent.verb == "create" && state != absent:
		return response{status: "node_exists"}, state
	case sent.verb != "create" && state == absent:
		return response{status: "no_node"}, state
	case sent.verb == "cas" && state != sent.expected:
		return response{status: "bad_version"}, state
	default:
		return response{status: succeeded}, sent.value
	}
}

func partitionByKey(history []porcupine.Operation) [][]porcupine.Operation {
	byKey := map[string][]porcupine.Operation{}
	for _, operation := range history {
		key := operation.Input.(request).key
		byKey[key] = append(byKey[key], operation)
	}
	return slices.Collect(maps.Values(byKey))
}
