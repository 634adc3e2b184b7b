// What an app declares: workflows and steps.

package workflow

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

const (
	reservedPrefix = "outrigger."

	defaultAttempts     = 10
	defaultFirstPause   = time.Second
	defaultLongestPause = 5 * time.Minute
	defaultFactor       = 2
)

// Retry says how often a step is tried. A step that returns outrigger.Reject is not tried again.
// A field that is zero has its default.
type Retry struct {
	// Attempts includes the first one. The default is 10.
	Attempts int
	// FirstPause and LongestPause are by default a second and five minutes.
	FirstPause, LongestPause time.Duration
	// Factor is by how much each pause is longer than the one before. The default is 2.
	Factor float64
}

func (r Retry) complete() Retry {
	r = Retry{cmp.Or(r.Attempts, defaultAttempts), cmp.Or(r.FirstPause, defaultFirstPause),
		cmp.Or(r.LongestPause, defaultLongestPause), cmp.Or(r.Factor, defaultFactor)}
	if r.Attempts < 1 || r.Factor < 1 {
		panic("workflow: the Attempts and the Factor of a Retry must be at least 1")
	}
	return r
}

func (r Retry) pauseAfter(attempt int) time.Duration {
	pause := float64(r.FirstPause) * math.Pow(r.Factor, float64(attempt-1))
	if pause >= float64(r.LongestPause) {
		return r.LongestPause
	}
	return time.Duration(pause)
}

// Definition is a [Workflow] or a [Step], whatever its types.
type Definition interface {
	addTo(*catalog) error
}

// catalog is what a worker runs.
type catalog struct {
	workflows map[string]*workflowDefinition
	steps     map[string]*stepDefinition
}

// declared is what a worker runs unless it is given a list.
var declared struct {
	sync.Mutex
	definitions []Definition
}

func declare[D Definition](definition D) D {
	declared.Lock()
	defer declared.Unlock()
	declared.definitions = append(declared.definitions, definition)
	return definition
}

func catalogOf(definitions []Definition) (*catalog, error) {
	if len(definitions) == 0 {
		declared.Lock()
		definitions = slices.Clone(declared.definitions)
		declared.Unlock()
	}
	all := &catalog{map[string]*workflowDefinition{}, map[string]*stepDefinition{}}
	for _, definition := range slices.Concat(definitions, []Definition{callStep, publishStep}) {
		if err := definition.addTo(all); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func checkedName(name string) string {
	if name == "" || strings.HasPrefix(name, reservedPrefix) {
		panic(fmt.Sprintf("workflow: a name must not be empty or begin with %q: %q", reservedPrefix, name))
	}
	return name
}

type workflowDefinition struct {
	name, app, place string
	// run is nil for the workflow of another app.
	run   func(ctx *Context, input string) (string, error)
	takes func(input any) bool
}

func (d *workflowDefinition) title() string { return "the workflow " + d.name }

// Workflow is a declared workflow with the types of its input and its result.
type Workflow[In, Out any] struct {
	definition *workflowDefinition
}

// New declares a workflow under the name with which it is stored. Declare it once, in a package-level variable.
func New[In, Out any](name string, run func(*Context, In) (Out, error)) *Workflow[In, Out] {
	file, line := startOf(run)
	d := &workflowDefinition{name: checkedName(name), place: fmt.Sprintf("%s:%d", file, line)}
	d.takes = func(input any) bool {
		_, ok := input.(In)
		return ok || input == nil
	}
	d.run = func(ctx *Context, text string) (string, error) {
		input, err := load[In](text, "the input of "+d.title())
		if err != nil {
			return "", err
		}
		output, err := run(ctx, input)
		if err != nil {
			return "", err
		}
		return dump(output, "the result of "+d.title(), ctx.instance.maxBytes)
	}
	return declare(&Workflow[In, Out]{d})
}

// Remote refers to the workflow of another app. With the app "", it refers to one of this app, as a
// workflow must that is its own child.
func Remote[In, Out any](app, name string) *Workflow[In, Out] {
	return &Workflow[In, Out]{&workflowDefinition{name: checkedName(name), app: app}}
}

func (w *Workflow[In, Out]) addTo(all *catalog) error {
	d := w.definition
	if other := all.workflows[d.name]; d.run == nil || other != nil && other != d {
		return fmt.Errorf("workflow: %s is remote, or is declared twice", d.title())
	}
	all.workflows[d.name] = d
	return nil
}

type stepDefinition struct {
	name, app                 string
	retry                     Retry
	timeout, heartbeatTimeout time.Duration
	takesAnyInput             bool
	// run is nil for the step of another app.
	run func(ctx context.Context, attempt *Attempt, input string) (string, error)
}

func (d *stepDefinition) title() string { return "the step " + d.name }

// StepOption changes how a step is run.
type StepOption func(*stepDefinition)

// WithRetry sets how often the step is tried.
func WithRetry(retry Retry) StepOption {
	return func(d *stepDefinition) { d.retry = retry }
}

// WithTimeout fails an attempt that takes longer. The step learns of that at its next heartbeat.
func WithTimeout(timeout time.Duration) StepOption {
	return func(d *stepDefinition) { d.timeout = timeout }
}

// WithHeartbeatTimeout fails an attempt that does not call [Attempt.Heartbeat] for this long.
func WithHeartbeatTimeout(timeout time.Duration) StepOption {
	return func(d *stepDefinition) { d.heartbeatTimeout = timeout }
}

// WithAnyInput lets a replay give the step another input than the one that is stored.
func WithAnyInput() StepOption {
	return func(d *stepDefinition) { d.takesAnyInput = true }
}

// Step is a declared step with the types of its input and its result.
type Step[In, Out any] struct {
	definition *stepDefinition
	retry      Retry
}

func newStep[In, Out any](name string, options []StepOption) *Step[In, Out] {
	d := &stepDefinition{name: name}
	for _, apply := range options {
		apply(d)
	}
	return &Step[In, Out]{d, d.retry.complete()}
}

// NewStep declares a step under the name with which it is stored. It may run more than once, so pass
// [Attempt.Key] to what it calls. An error or a panic fails the attempt.
func NewStep[In, Out any](name string, run func(context.Context, In) (Out, error), options ...StepOption) *Step[In, Out] {
	return declare(newStep[In, Out](checkedName(name), options).running(run))
}

// NewTxStep declares a step whose writes and events are committed once, together with its result.
// After a conflict the function runs again, as in outrigger.Transact.
func NewTxStep[In, Out any](name string, run func(context.Context, *outrigger.Tx, In) (Out, error), options ...StepOption) *Step[In, Out] {
	return declare(newStep[In, Out](checkedName(name), options).transacting(run))
}

// RemoteStep refers to the step of another app. Its timeouts are those that it has there.
func RemoteStep[In, Out any](app, name string, options ...StepOption) *Step[In, Out] {
	step := newStep[In, Out](checkedName(name), options)
	step.definition.app = app
	return step
}

func (s *Step[In, Out]) running(run func(context.Context, In) (Out, error)) *Step[In, Out] {
	s.definition.run = func(ctx context.Context, attempt *Attempt, text string) (string, error) {
		return s.invoke(attempt, text, func(input In) (Out, error) { return run(ctx, input) })
	}
	return s
}

func (s *Step[In, Out]) transacting(run func(context.Context, *outrigger.Tx, In) (Out, error)) *Step[In, Out] {
	s.definition.run = func(ctx context.Context, attempt *Attempt, text string) (string, error) {
		result, err := attempt.runtime.TransactStep(ctx, attempt.Key, attempt.token, func(tx any) (json.RawMessage, error) {
			// The input is read anew for each run of the transaction, which may have changed it.
			output, err := s.invoke(attempt, text, func(input In) (Out, error) { return run(ctx, tx.(*outrigger.Tx), input) })
			return json.RawMessage(output), err
		})
		return string(result), err
	}
	return s
}

func (s *Step[In, Out]) invoke(attempt *Attempt, text string, run func(In) (Out, error)) (string, error) {
	input, err := load[In](text, "the input of "+s.definition.title())
	if err != nil {
		return "", err
	}
	output, err := run(input)
	if err != nil {
		return "", err
	}
	return dump(output, "the result of "+s.definition.title(), attempt.maxBytes)
}

// WithRetry returns the same step with another policy, for one use.
func (s *Step[In, Out]) WithRetry(retry Retry) *Step[In, Out] {
	return &Step[In, Out]{s.definition, retry.complete()}
}

func (s *Step[In, Out]) addTo(all *catalog) error {
	d := s.definition
	if other := all.steps[d.name]; d.run == nil || other != nil && other != d {
		return fmt.Errorf("workflow: %s is remote, or is declared twice", d.title())
	}
	all.steps[d.name] = d
	return nil
}
