// What the functions and variables of other packages do.

package determinism

import (
	"go/ast"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strings"
)

// problem is the end of a sentence about a function, with the remedy.
type problem string

const (
	harmless        problem = ""
	readsClock      problem = "reads the clock: use ctx.Now"
	usesTimer       problem = "waits in real time: use ctx.Sleep or ctx.After"
	makesRandom     problem = "makes a random value: use ctx.Random, or a step for a secret"
	makesID         problem = "makes a new id: use ctx.UUID"
	usesEnvironment problem = "depends on the worker's environment: pass the value as input, or read it in a step"
	usesTimeZone    problem = "depends on the worker's time zone: use UTC, or time.LoadLocation"
	usesFiles       problem = "uses files: move that into a step"
	usesNetwork     problem = "uses the network: move that into a step"
	usesDatabase    problem = "uses a database: move that into a step"
	usesProcess     problem = "runs a program: move that into a step"
	usesClient      problem = "sends a request: move that into a step, or use workflow.Call, ctx.Publish, RunChild or SendTo"
	probablyDoesIO  problem = "takes a context.Context, so it probably does I/O: move that into a step"
	startsGoroutine problem = "starts a goroutine: use workflow.Go"
	usesChannel     problem = "depends on other goroutines: use futures, with workflow.Race or workflow.Join"
	endsWorker      problem = "ends the worker: return an error"
	hasRandomOrder  problem = "has a random order: iterate over slices.Sorted(maps.Keys(m))"
	returnsUnsorted problem = "returns a list in the random order of a map: sort it before any other use"
	changesShared   problem = "changes what all instances share, again in each replay: use a local variable, or a step"
	dropsError      problem = "returns an error that is dropped: return it, or handle it"
	dropsFuture     problem = "returns a future that is dropped: wait for it with Get, workflow.Race or workflow.Join"
	overwritesError problem = "returns an error that is overwritten before it is read: return it, or handle it"
)

// rule gives its problem to the names that match. See [isAmong] for the patterns.
type rule struct {
	patterns string
	problem  problem
}

// rules is by import path, without a major version. The first rule that matches counts.
var rules = map[string][]rule{
	"time": {
		{"Now Since Until", readsClock},
		{"Sleep After AfterFunc Tick NewTimer NewTicker", usesTimer},
		{"Local Time.Local", usesTimeZone},
	},
	"context":     {{"WithTimeout* WithDeadline*", usesTimer}, {"AfterFunc", startsGoroutine}},
	"math/rand":   {{"New* *.*", harmless}, {"*", makesRandom}},
	"crypto/rand": {{"*", makesRandom}},
	"uuid":        {{"New*", makesID}},
	"os": {
		{"Err* Is* Stdout Stderr Expand NewSyscallError SameFile Interrupt Kill File.Name", harmless},
		{"Args *env Environ *Env Hostname Executable Get* TempDir User*", usesEnvironment},
		{"Exit", endsWorker},
		{"*Process Process.*", usesProcess},
		{"File.* Root.*", usesFiles},
		{"*.*", harmless},
		{"*", usesFiles},
	},
	"os/user":       {{"Current Lookup*", usesEnvironment}},
	"os/exec":       {{"LookPath Cmd.Run Cmd.Start Cmd.Wait Cmd.*Output", usesProcess}},
	"io/ioutil":     {{"ReadFile WriteFile ReadDir Temp*", usesFiles}},
	"path/filepath": {{"Glob Walk WalkDir EvalSymlinks", usesFiles}, {"Abs", usesEnvironment}},
	"runtime":       {{"NumCPU NumGoroutine GOMAXPROCS", usesEnvironment}},
	"fmt":           {{"Scan Scanf Scanln", usesFiles}},
	"log":           {{"Fatal* Logger.Fatal*", endsWorker}},
	"net":           {{"Dial* Listen* Lookup* Resolve* Interfaces InterfaceAddrs *Conn.* conn.*", usesNetwork}},
	"net/http":      {{"Get Head Post PostForm ListenAndServe* Client.* *.RoundTrip", usesNetwork}},
	"net/smtp":      {{"SendMail Dial Client.*", usesNetwork}},
	"net/rpc":       {{"Dial* Client.*", usesNetwork}},
	"crypto/tls":    {{"Dial* Conn.*", usesNetwork}},
	"database/sql":  {{"Open* DB.* Conn.* Tx.* Stmt.*", usesDatabase}},
	"sync":          {{"WaitGroup.Go", startsGoroutine}, {"Map.Range", hasRandomOrder}},

	libraryPath + "/outrigger": {{"List Query", usesClient}},

	"golang.org/x/exp/rand":      {{"New* *.*", harmless}, {"*", makesRandom}},
	"golang.org/x/sync/errgroup": {{"Group.Go Group.TryGo", startsGoroutine}},
	"github.com/google/uuid":     {{"New NewString NewRandom NewUUID NewV6 NewV7", makesID}},
	"github.com/gofrs/uuid":      {{"NewV[1467]", makesID}},
	"github.com/oklog/ulid":      {{"Make", makesID}, {"Now", readsClock}},
	"github.com/rs/xid":          {{"New NewWithTime", makesID}},
	"github.com/segmentio/ksuid": {{"New NewRandom*", makesID}},
	"github.com/jmoiron/sqlx":    {{"Connect Open DB.* Tx.*", usesDatabase}},
	"gorm.io/gorm":               {{"Open DB.*", usesDatabase}},
	"github.com/go-resty/resty":  {{"Request.Get Request.Post Request.Put Request.Patch Request.Delete Request.Execute", usesNetwork}},
}

// telemetry has the libraries for logs, traces and metrics. What they do has no influence on a workflow.
var telemetry = []string{
	"log", "go.uber.org/zap", "github.com/rs/zerolog", "github.com/sirupsen/logrus", "github.com/go-logr", "k8s.io/klog",
	"go.opentelemetry.io", "github.com/prometheus/client_golang/prometheus", "github.com/getsentry/sentry-go",
}

var majorVersion = regexp.MustCompile(`/v\d+$`)

// problemOf judges a function, or a package-level variable.
func (p *program) problemOf(object types.Object) problem {
	importPath := importPathOf(object)
	for _, one := range rules[importPath] {
		if isAmong(object, importPath, one.patterns) {
			return one.problem
		}
	}

	called, isFunction := object.(*types.Func)
	firstElement, _, _ := strings.Cut(importPath, "/")
	isStandard := !strings.Contains(firstElement, ".")
	if !isFunction || isStandard || p.packages[object.Pkg().Path()] != nil || isTelemetry(object) || !isCancellable(called) {
		return harmless
	}
	if isWithin(importPath, libraryPath) {
		return usesClient
	}
	return probablyDoesIO
}

// isCancellable reports whether a function takes a context.Context, and does not just read or extend it.
func isCancellable(called *types.Func) bool {
	signature := called.Signature()
	if signature.Params().Len() == 0 || !isNamed(signature.Params().At(0).Type(), "context", "Context") {
		return false
	}
	hasError := false
	for result := range signature.Results().Variables() {
		if isNamed(result.Type(), "context", "Context") {
			return false
		}
		hasError = hasError || isError(result.Type())
	}
	// The methods of some clients keep their error in the result.
	return hasError || signature.Recv() != nil
}

func isTelemetry(object types.Object) bool {
	importPath := importPathOf(object)
	return slices.ContainsFunc(telemetry, func(parent string) bool { return isWithin(importPath, parent) })
}

// prints reports whether a node is a call that only prints or logs.
func (p *program) prints(node ast.Node) bool {
	call, ok := node.(*ast.CallExpr)
	if !ok {
		return false
	}
	if p.calls(call, "fmt", "Fprint*") {
		return p.isConsole(call.Args[0])
	}
	return p.calls(call, "fmt", "Print*") || p.callsBuiltin(call, "print", "println") || isTelemetry(p.objectOf(call.Fun))
}

func (p *program) isConsole(expression ast.Expr) bool {
	return isAmong(p.objectOf(expression), "os", "Stdout Stderr")
}

// isAmong reports whether an object of a package matches one of some patterns, which spaces separate.
// They are those of path.Match, for "Name" or "Type.Method".
func isAmong(object types.Object, importPath, patterns string) bool {
	if object == nil || importPathOf(object) != importPath {
		return false
	}
	name := nameOf(object)
	return slices.ContainsFunc(strings.Fields(patterns), func(pattern string) bool {
		isMatch, _ := path.Match(pattern, name)
		return isMatch
	})
}

// importPathOf returns "" for nil, and for what the language itself declares.
func importPathOf(object types.Object) string {
	if object == nil || object.Pkg() == nil {
		return ""
	}
	return majorVersion.ReplaceAllString(object.Pkg().Path(), "")
}
