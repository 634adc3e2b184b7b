package repair

import "testing"

func TestTopicFilters(t *testing.T) {
	for filter, want := range map[string]bool{
		"a/b": true, "a/+": true, "#": true, "a/b/#": true, "$share/group/+/b": true,
		"a": false, "+": false, "a/b/+": false, "a/bc": false, "$share/a/b": false,
	} {
		if matchesTopic(filter, "a/b") != want {
			t.Errorf("%s: want %v", filter, want)
		}
	}
}
