// Reads stacks: which goroutine is calling, and at which line of the app.

package workflow

import (
	"bytes"
	"fmt"
	"path"
	"reflect"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
)

const (
	unknownPlace    = "an unknown place"
	maxFrames       = 64
	stackHeadBytes  = 40
	firstStackBytes = 1 << 20
	goroutinePrefix = "goroutine "
)

var (
	// standardRoot is empty in a program that was built with -trimpath.
	standardRoot = strings.TrimSuffix(fileOf(strings.Repeat), "strings/strings.go")
	libraryRoot  = path.Dir(path.Dir(fileOf(goroutineID)))
	mainModule   = mainModulePath()
)

func fileOf(function any) string {
	file, _ := startOf(function)
	return file
}

func startOf(function any) (file string, line int) {
	found := runtime.FuncForPC(reflect.ValueOf(function).Pointer())
	return found.FileLine(found.Entry())
}

func mainModulePath() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		return info.Main.Path
	}
	return ""
}

func isOfApp(file string) bool {
	for _, folder := range []string{"/workflow/", "/outrigger/", "/internal/"} {
		if strings.HasPrefix(file, libraryRoot+folder) {
			return false
		}
	}
	if standardRoot != "" {
		return !strings.HasPrefix(file, standardRoot)
	}
	first, _, _ := strings.Cut(file, "/")
	return strings.Contains(first, ".") || strings.HasPrefix(file, mainModule+"/")
}

// callerPlace returns the file and line of the innermost code of the app.
func callerPlace() string {
	var counters [maxFrames]uintptr
	frames := runtime.CallersFrames(counters[:runtime.Callers(1, counters[:])])
	for more := true; more; {
		var frame runtime.Frame
		if frame, more = frames.Next(); isOfApp(frame.File) {
			return fmt.Sprintf("%s:%d", frame.File, frame.Line)
		}
	}
	return unknownPlace
}

// goroutineID reads the first line of the stack, since Go has no other way to tell goroutines apart.
func goroutineID() uint64 {
	var head [stackHeadBytes]byte
	rest := bytes.TrimPrefix(head[:runtime.Stack(head[:], false)], []byte(goroutinePrefix))
	digits, _, _ := bytes.Cut(rest, []byte(" "))
	id, err := strconv.ParseUint(string(digits), 10, 64)
	if err != nil {
		panic("workflow: this version of Go has an unknown form of stack: " + string(head[:]))
	}
	return id
}

// placeOf is callerPlace for another goroutine. It stops the world.
func placeOf(goroutine uint64) string {
	var stacks []byte
	for size := firstStackBytes; stacks == nil; size *= 2 {
		buffer := make([]byte, size)
		if used := runtime.Stack(buffer, true); used < size {
			stacks = buffer[:used]
		}
	}
	_, stack, _ := strings.Cut("\n"+string(stacks), fmt.Sprintf("\n%s%d ", goroutinePrefix, goroutine))
	stack, _, _ = strings.Cut(stack, "\n\n")
	for line := range strings.SplitSeq(stack, "\n") {
		if place, isPlace := strings.CutPrefix(line, "\t"); isPlace && isOfApp(place) {
			place, _, _ = strings.Cut(place, " +0x")
			return place
		}
	}
	return unknownPlace
}
