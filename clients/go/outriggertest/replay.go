// Replays exported histories in a test.

package outriggertest

import (
	"os"
	"testing"

	"outrigger.dev/outrigger.git/clients/go/workflow"
)

// Replay replays the instances in a file that `outrigger workflow export` has written, and returns their
// number. It needs no runtime, and no step runs. If the code does not agree with a history, the test
// ends with the line and the stored step. Without definitions, it uses all that the test has declared.
func Replay(t testing.TB, file string, definitions ...workflow.Definition) int {
	t.Helper()
	export, err := os.ReadFile(file)
	if err != nil {
		t.Fatalf("outriggertest: %v", err)
	}
	count, err := workflow.Replay(export, definitions...)
	if err != nil {
		t.Fatalf("outriggertest: %s: %v", file, err)
	}
	return count
}
