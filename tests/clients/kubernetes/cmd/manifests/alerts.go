package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
)

// checkAlerts reads a file of rules as Prometheus does, and returns the members' metrics that they use.
func checkAlerts(path string) ([]string, error) {
	groups, errs := rulefmt.ParseFile(path, false)
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	metrics := map[string]bool{}
	var rules []rulefmt.Rule
	for _, group := range groups.Groups {
		rules = append(rules, group.Rules...)
		for _, rule := range group.Rules {
			expression, err := parser.ParseExpr(rule.Expr)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", rule.Alert, err)
			}
			parser.Inspect(expression, func(node parser.Node, _ []parser.Node) error {
				if selector, is := node.(*parser.VectorSelector); is {
					metrics[selector.Name] = true
				}
				return nil
			})
		}
	}
	if err := checkSituations(rules); err != nil {
		return nil, err
	}
	// Prometheus itself writes this one.
	delete(metrics, "up")
	return slices.Sorted(maps.Keys(metrics)), nil
}
