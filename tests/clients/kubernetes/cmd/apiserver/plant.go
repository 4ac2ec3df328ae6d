package main

import (
	"fmt"
	"slices"
)

// proveCheck falsifies the record in one place after another, and expects check to notice. So no run can pass only because it
// compared nothing.
func (record *record) proveCheck() error {
	// The second history is complete, like the first.
	history, changes := record.histories[1], record.histories[1].changes
	last := changes[len(changes)-1]
	falsified := map[string]func(){
		"a lost event":     func() { history.changes = slices.Delete(slices.Clone(changes), 1, 2) },
		"a repeated event": func() { history.changes = slices.Insert(slices.Clone(changes), 1, changes[0]) },
		"a lost write": func() {
			record.writes = append(record.writes, write{change: change{object: "lost"}, acknowledged: true})
		},
		"a wrong list": func() {
			record.listings = append(record.listings, listing{revision: last.revision, objects: map[string]version{"x": {}}})
		},
		"an old list": func() {
			old := record.listings[0]
			old.newerThan = old.revision + 1
			record.listings = append(record.listings, old)
		},
		"an old object": func() {
			record.readings = append(record.readings, reading{object: last.object, newerThan: last.revision})
		},
	}
	writes, listings, readings := record.writes, slices.Clone(record.listings), record.readings
	for what, falsify := range falsified {
		falsify()
		if record.check() == nil {
			return fmt.Errorf("the check does not notice %s", what)
		}
		history.changes = changes
		record.writes, record.listings, record.readings = writes, slices.Clone(listings), readings
	}
	return record.check()
}
