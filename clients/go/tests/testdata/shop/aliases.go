// Writes to shared variables through parameters and local variables.

package shop

import (
	"context"
	"maps"

	"outrigger.dev/outrigger.git/clients/go/workflow"
)

type settings struct {
	retries int
	limits  [2]int
	tags    map[string]int
}

type tenant struct{ *settings }

var (
	defaults settings
	tenants  []tenant
	presets  map[string]settings
)

func increment[K comparable](counts map[K]int, key K) { counts[key]++ }

func incrementAll(all ...map[string]int) {
	for _, counts := range all {
		increment(counts, "all")
	}
}

func incrementOrMake(counts map[string]int, depth int) {
	if counts == nil {
		counts = map[string]int{}
	}
	if depth > 0 {
		incrementOrMake(counts, depth-1)
	}
	counts["ada"]++
}

func incremented(counts map[string]int) map[string]int {
	counts = maps.Clone(counts)
	counts["ada"]++
	return counts
}

func countMetric(counts map[string]int) {
	counts["runs"]++ //outrigger:unchecked only a metric
}

func countingStep(counts map[string]int) {
	workflow.NewStep("count", func(context.Context, none) (none, error) {
		counts["steps"]++
		return none{}, nil
	})
}

func (s *settings) retry() { s.retries++ }

func (s *settings) tag() { s.tags["x"] = 1 }

func (s settings) copyTo(target map[string]int) { maps.Copy(target, s.tags) }

func (s settings) withTag() settings {
	s.tags = maps.Clone(s.tags)
	s.tag()
	return s
}

func throughParameters(_ *workflow.Context, own map[string]int) {
	increment(visits, "ada")     // want: the write to visits changes
	increment(defaults.tags, "") // want: the write to defaults.tags changes
	incrementAll(own, visits)    // want: the write to visits changes
	incrementOrMake(visits, 1)   // want: the write to visits changes
	settings{}.copyTo(visits)    // want: the write to visits changes
	(*settings).retry(&defaults) // want: the write to &defaults changes
	tenants[0].retry()           // want: the write to tenants[0] changes

	increment(own, "ada")
	incremented(visits)
	countMetric(visits)
	countingStep(visits)
	defaults.copyTo(own)
	defaults.withTag()
}

func throughAliases(_ *workflow.Context, isNew bool) {
	counts := visits
	counts["ada"]++ // want: the write to visits through counts["ada"] changes
	var again = counts
	increment(again, "ada") // want: the write to visits through again
	if isNew {
		counts = map[string]int{}
		counts["ada"]++
	}
	clear(counts) // want: the write to visits through counts

	copied := defaults
	copied.tags["x"] = 1 // want: the write to defaults through copied.tags["x"]
	copied.tag()         // want: the write to defaults through copied
	pointer := &defaults
	pointer.retries++ // want: the write to defaults through pointer.retries
	limits := defaults.limits[:]
	limits[0]++ // want: the write to defaults through limits[0]
	built := &settings{tags: visits}
	built.tag() // want: the write to visits through built
	for _, one := range tenants {
		one.retries++ // want: the write to tenants through one.retries
	}
	if preset, ok := presets["small"]; ok {
		preset.tag() // want: the write to presets through preset
	}
}

func toCopies(*workflow.Context) {
	copied := defaults
	copied.retries++
	copied.limits[0]++
	copied.retry()
	pointer := &copied
	pointer.retries++
	copied.tags = maps.Clone(copied.tags)
	copied.tags["x"] = 1
	copied.tag()

	built := &settings{tags: visits}
	built.retry()
	built.tags = nil
	for _, preset := range []settings{defaults} {
		preset.retries++
	}
	counts := map[string]int{}
	counts["ada"]++
	counts = visits
}

func (s settings) run(*workflow.Context, none) (none, error) {
	s.retries++
	s.tags["x"] = 1 // want: the write to s.tags["x"]
	return none{}, nil
}

var _ = workflow.New("settings", defaults.run)
