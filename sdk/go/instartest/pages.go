// Splits a large request for Admit and React, as a cluster does.

package instartest

import "instar"

const (
	pageKeys  = 1000
	pageBytes = 2 << 20
)

// eventPages splits events. The first of a page may have any size.
func eventPages(events []instar.Event) [][]instar.Event {
	var pages [][]instar.Event
	bytes := 0
	for _, event := range events {
		size := len(event.Key)
		for _, state := range []*instar.KeyValue{event.Current, event.Previous} {
			if state != nil {
				size += len(state.Value)
			}
		}
		if len(pages) == 0 || len(pages[len(pages)-1]) == pageKeys || bytes+size > pageBytes {
			pages, bytes = append(pages, nil), 0
		}
		pages[len(pages)-1] = append(pages[len(pages)-1], event)
		bytes += size
	}
	return pages
}

// revocationPages turns each key into the delete of a range with only that key.
func revocationPages(keys []string) [][]instar.Operation {
	var pages [][]instar.Operation
	bytes := 0
	for _, key := range keys {
		if len(pages) == 0 || len(pages[len(pages)-1]) == pageKeys || bytes >= pageBytes {
			pages, bytes = append(pages, nil), 0
		}
		operation := instar.Operation{Kind: instar.DeleteRange, Key: key, End: key + "\x00"}
		pages[len(pages)-1] = append(pages[len(pages)-1], operation)
		bytes += 2 * len(key)
	}
	return pages
}

// copyOfEvents returns events that the module may change without changing the state.
func copyOfEvents(events []instar.Event) []instar.Event {
	copies := make([]instar.Event, len(events))
	for i, event := range events {
		if event.Current != nil {
			event.Current = copyOf(*event.Current)
		}
		if event.Previous != nil {
			event.Previous = copyOf(*event.Previous)
		}
		copies[i] = event
	}
	return copies
}
