package outriggertest

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

const runFileName = "dapr.yaml"

// findRunFile returns the run file of the module that the test belongs to, or "".
func findRunFile() string {
	folder, err := os.Getwd()
	if err != nil {
		return ""
	}
	for !exists(filepath.Join(folder, runFileName)) {
		if exists(filepath.Join(folder, "go.mod")) || filepath.Dir(folder) == folder {
			return ""
		}
		folder = filepath.Dir(folder)
	}
	return filepath.Join(folder, runFileName)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// trackSources lists the folders beside and below a run file, or below a folder. `go test` reuses a passed result until
// something changes that the test process itself has opened, and the apps are other processes.
// Without this, a test would still pass after its app or a saga was broken.
func trackSources(runFile string) {
	root := filepath.Dir(runFile)
	if info, err := os.Stat(runFile); err == nil && info.IsDir() {
		root = runFile
	}
	// A folder that cannot be read is of no use to the apps either.
	_ = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() && path != root && (strings.HasPrefix(entry.Name(), ".") || entry.Name() == "node_modules") {
			return filepath.SkipDir
		}
		return nil
	})
}
