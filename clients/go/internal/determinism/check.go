// Package determinism finds the mistakes in workflow code by reading its source. Go has no way to watch
// the calls of a running goroutine, which is how the libraries for other languages find them.
//
// Workflow code is each function that has a workflow's context, and all that such a function refers to
// in the user's own packages. The source of other packages is not read, since almost all of them reach a
// clock or a lock somewhere. What their functions do is listed in rules.go.
//
//	load.go, program.go   the packages, with their types
//	walk.go, values.go    which functions are workflow code
//	rules.go              calls of other packages
//	order.go, sorted.go   iteration over maps
//	shared.go, aliases.go writes to variables that instances share
//	dropped.go            errors and futures that nothing reads
package determinism

import (
	"cmp"
	"fmt"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
)

// Marker is the comment that exempts a line, and the functions that are reached through that line.
const Marker = "outrigger:unchecked"

// Report is the result of a [Check].
type Report struct {
	// Functions is how many functions are workflow code.
	Functions int
	// Mistakes is sorted by file and line.
	Mistakes []Mistake
}

// Mistake is a line of workflow code that a replay would not repeat, or that loses an error.
type Mistake struct {
	Place
	// Message says what the line does, and what to do instead.
	Message string
	// Chain leads from the function that has the line up to its workflow.
	Chain []Frame
}

// Frame is a function in a chain of calls.
type Frame struct {
	Function string
	// CalledAt is zero for the last frame.
	CalledAt Place
}

// Place is a line of a file. The path is relative to the folder that was given to [Check].
type Place struct {
	File string
	Line int
}

func (p Place) String() string { return fmt.Sprintf("%s:%d", p.File, p.Line) }

func (m Mistake) String() string {
	var text strings.Builder
	fmt.Fprintf(&text, "%v: %s", m.Place, m.Message)
	for _, frame := range m.Chain {
		fmt.Fprintf(&text, "\n    in %s", frame.Function)
		if frame.CalledAt != (Place{}) {
			fmt.Fprintf(&text, ", called at %v", frame.CalledAt)
		}
	}
	return text.String()
}

// Check reads the whole module that an absolute folder belongs to, without its tests. It runs the go
// command, and fails if a package that uses workflows does not compile.
func Check(folder string) (Report, error) {
	loaded, err := load(folder)
	if err != nil {
		return Report{}, err
	}
	found := searchIn(loaded)

	placeOf := func(pos token.Pos) Place {
		place := loaded.placeOf(pos)
		if relative, err := filepath.Rel(folder, place.File); err == nil {
			place.File = relative
		}
		return place
	}
	report := Report{Functions: len(found.reached)}
	for _, one := range found.findings {
		mistake := Mistake{Place: placeOf(one.pos), Message: one.message}
		for link := one.in; link != nil; link = link.caller {
			frame := Frame{Function: link.function.name}
			if link.caller != nil {
				frame.CalledAt = placeOf(link.calledAt)
			}
			mistake.Chain = append(mistake.Chain, frame)
		}
		report.Mistakes = append(report.Mistakes, mistake)
	}

	compare := func(a, b Mistake) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line), cmp.Compare(a.Message, b.Message))
	}
	slices.SortStableFunc(report.Mistakes, compare)
	report.Mistakes = slices.CompactFunc(report.Mistakes, func(a, b Mistake) bool { return compare(a, b) == 0 })
	return report, nil
}
