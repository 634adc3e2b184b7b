// Checks the source of workflows in a test.

package outriggertest

import (
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"outrigger.dev/outrigger.git/clients/go/internal/determinism"
)

// checkModule runs once, since the source does not change during a test run.
var checkModule = sync.OnceValues(func() (determinism.Report, error) {
	folder, err := os.Getwd()
	if err != nil {
		return determinism.Report{}, err
	}
	return determinism.Check(folder)
})

// isChecked is set once a test has been given the result, so that one mistake does not fail all tests.
var isChecked atomic.Bool

// CheckWorkflows reads the workflow code of the test's module, and fails the test for each line that a
// replay would not repeat, such as a use of the clock, of the network or of the order of a map. It also
// finds dropped errors of steps. It needs the go command, but no runtime.
//
// If a line is intended, put the comment //outrigger:unchecked at its end or above it. The functions
// that the line calls are then not followed either.
//
// The first [Start] of a test program makes the same check.
func CheckWorkflows(t testing.TB) {
	t.Helper()
	isChecked.Store(true)
	if folder, err := os.Getwd(); err == nil {
		if root, err := determinism.ModuleRoot(folder); err == nil {
			trackSources(root)
		}
	}

	report, err := checkModule()
	if err != nil {
		t.Fatalf("outriggertest: the workflows cannot be checked: %v", err)
	}
	if report.Functions == 0 {
		t.Log("outriggertest: this module has no workflow code")
	}
	failFor(t, report.Mistakes)
}

// checkWorkflowsOnce fails a test only for a mistake. The test may well run without the source or the
// go command, and may have nothing to do with workflows.
func checkWorkflowsOnce(t testing.TB) {
	t.Helper()
	if isChecked.Swap(true) {
		return
	}
	report, err := checkModule()
	if err != nil {
		t.Logf("outriggertest: the workflows are not checked: %v", err)
	}
	failFor(t, report.Mistakes)
}

func failFor(t testing.TB, mistakes []determinism.Mistake) {
	t.Helper()
	if len(mistakes) == 0 {
		return
	}
	var list strings.Builder
	for _, mistake := range mistakes {
		list.WriteString(mistake.String() + "\n")
	}
	t.Errorf("outriggertest: the workflow code of this module has mistakes:\n%sIf a line is intended, end it with //%s and the reason.",
		list.String(), determinism.Marker)
}
