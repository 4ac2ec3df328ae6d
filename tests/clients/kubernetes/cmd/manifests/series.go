package main

import (
	"maps"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"
)

// parseSeries makes series available to queries. Later descriptions replace earlier ones with the same labels. All belong to
// the job "kvorum".
func parseSeries(descriptions ...[]string) (storage.Queryable, error) {
	all := map[string]storage.Series{}
	for _, description := range slices.Concat(descriptions...) {
		names, values, err := queries.ParseSeriesDesc(description)
		if err != nil {
			return nil, err
		}
		var samples []chunks.Sample
		for minute, value := range values {
			if !value.Omitted {
				samples = append(samples, sample{time.Duration(minute) * time.Minute, value.Value})
			}
		}
		names = labels.NewBuilder(names).Set("job", "kvorum").Labels()
		all[names.String()] = storage.NewListSeries(names, samples)
	}
	choose := func(_ bool, _ *storage.SelectHints, matchers ...*labels.Matcher) storage.SeriesSet {
		chosen := &seriesSet{}
		for _, name := range slices.Sorted(maps.Keys(all)) {
			matches := func(matcher *labels.Matcher) bool { return matcher.Matches(all[name].Labels().Get(matcher.Name)) }
			if !slices.ContainsFunc(matchers, func(matcher *labels.Matcher) bool { return !matches(matcher) }) {
				chosen.remaining = append(chosen.remaining, all[name])
			}
		}
		return chosen
	}
	return &storage.MockQueryable{MockQuerier: &storage.MockQuerier{SelectMockFunction: choose}}, nil
}

// seriesSet returns one series after another.
type seriesSet struct {
	current   storage.Series
	remaining []storage.Series
}

func (set *seriesSet) Next() bool {
	if len(set.remaining) == 0 {
		return false
	}
	set.current, set.remaining = set.remaining[0], set.remaining[1:]
	return true
}

func (set *seriesSet) At() storage.Series                { return set.current }
func (set *seriesSet) Err() error                        { return nil }
func (set *seriesSet) Warnings() annotations.Annotations { return nil }

// sample is a number at a time since 1970.
type sample struct {
	at    time.Duration
	value float64
}

func (sample sample) T() int64                      { return sample.at.Milliseconds() }
func (sample sample) ST() int64                     { return 0 }
func (sample sample) F() float64                    { return sample.value }
func (sample sample) H() *histogram.Histogram       { return nil }
func (sample sample) FH() *histogram.FloatHistogram { return nil }
func (sample sample) Type() chunkenc.ValueType      { return chunkenc.ValFloat }
func (sample sample) Copy() chunks.Sample           { return sample }
