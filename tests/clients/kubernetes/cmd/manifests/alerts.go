package main

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
)

// queries parses PromQL without experimental features.
var queries = parser.NewParser(parser.Options{})

// checkAlerts reads a file of rules as Prometheus does, and returns the members' metrics that they use.
func checkAlerts(path string) ([]string, error) {
	groups, errs := rulefmt.ParseFile(path, false, model.UTF8Validation, queries, slog.Default())
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	metrics := map[string]bool{}
	var rules []rulefmt.Rule
	for _, group := range groups.Groups {
		rules = append(rules, group.Rules...)
		for _, rule := range group.Rules {
			expression, err := queries.ParseExpr(rule.Expr)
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
