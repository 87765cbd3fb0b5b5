// Command porcupine checks a history of the chaos suite for linearizability.
//
//	porcupine HISTORY.jsonl PAGE.html
//
// It prints Ok, Illegal, or Unknown if it ran out of time, and draws the history in the page.
package main

import (
	"fmt"
	"log"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

const searchTimeout = 20 * time.Second

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: porcupine HISTORY.jsonl PAGE.html")
	}

	history, err := readHistory(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}

	result, info := check(history)
	if err := porcupine.VisualizePath(model, info, os.Args[2]); err != nil {
		log.Fatal(err)
	}
	fmt.Println(result)
}

// check first leaves out the unanswered writes that nobody saw, because each doubles the search.
// They may never have happened, so an order without them is valid. A violation, however, only
// counts if it remains with them.
func check(history []porcupine.Operation) (porcupine.CheckResult, porcupine.LinearizationInfo) {
	observed := map[value]bool{}
	for _, operation := range history {
		observed[operation.Output.(response).value] = true
	}

	reduced := slices.DeleteFunc(slices.Clone(history), func(operation porcupine.Operation) bool {
		written := operation.Input.(request).value
		return operation.Output.(response).status == unanswered && written != absent && !observed[written]
	})
	result, info := porcupine.CheckOperationsVerbose(model, reduced, searchTimeout)
	if result != porcupine.Illegal || len(reduced) == len(history) {
		return result, info
	}
	return porcupine.CheckOperationsVerbose(model, history, searchTimeout)
}
