// The static check of workflow code, and how it reaches the tests of a project.

package tests

import (
	"archive/zip"
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"

	"outrigger.dev/outrigger.git/clients/go/internal/determinism"
	"outrigger.dev/outrigger.git/clients/go/outriggertest"
)

const shop = "testdata/shop"

var checkShop = sync.OnceValues(func() (determinism.Report, error) {
	return determinism.Check(must(filepath.Abs(shop)))
})

// commentsIn returns the rest of each comment with a prefix, by its place.
func commentsIn(folder, prefix string) map[determinism.Place]string {
	comments := map[determinism.Place]string{}
	files := os.DirFS(folder)
	for _, name := range slices.Concat(must(fs.Glob(files, "*.go")), must(fs.Glob(files, "*/*.go"))) {
		for index, line := range strings.Split(string(must(fs.ReadFile(files, name))), "\n") {
			if _, rest, ok := strings.Cut(line, "// "+prefix); ok {
				comments[determinism.Place{File: name, Line: index + 1}] = rest
			}
		}
	}
	return comments
}

// reportsWhatIsWanted compares a report with the comments of a folder.
func reportsWhatIsWanted(t *testing.T, folder string, report determinism.Report) {
	t.Helper()
	wanted := commentsIn(folder, "want: ")
	equal(t, len(wanted) > 0, true)
	for _, mistake := range report.Mistakes {
		if want, ok := wanted[mistake.Place]; !ok || !strings.Contains(mistake.Message, want) {
			t.Errorf("unexpected: %v", mistake)
		}
		delete(wanted, mistake.Place)
	}
	for place, want := range wanted {
		t.Errorf("missing: %v: %s", place, want)
	}
}

func TestTheCheckReportsEachMistakeAtItsLineAndNothingElse(t *testing.T) {
	reportsWhatIsWanted(t, shop, must(checkShop()))
}

// servePayments has the go command take testdata/payments from a module proxy in a folder. With a replace
// directive, the module would count as the user's own.
func servePayments(t *testing.T) {
	var archive bytes.Buffer
	files := zip.NewWriter(&archive)
	for _, name := range []string{"go.mod", "payments.go"} {
		file := must(files.Create("example.com/payments@v1.0.0/" + name))
		must(file.Write(must(os.ReadFile("testdata/payments/" + name))))
	}
	is(t, files.Close(), nil)

	proxy := t.TempDir()
	is(t, os.CopyFS(proxy, fstest.MapFS{
		"example.com/payments/@v/v1.0.0.info": {Data: []byte(`{"Version": "v1.0.0"}`)},
		"example.com/payments/@v/v1.0.0.mod":  {Data: must(os.ReadFile("testdata/payments/go.mod"))},
		"example.com/payments/@v/v1.0.0.zip":  {Data: archive.Bytes()},
	}), nil)
	t.Setenv("GOPROXY", "file://"+filepath.ToSlash(proxy))
	t.Setenv("GOSUMDB", "off")
	t.Setenv("GOMODCACHE", t.TempDir())
	// With other compiler flags, the standard library would be compiled again.
	t.Setenv("GOFLAGS", os.Getenv("GOFLAGS")+" -modcacherw")
}

// moduleOfProject returns the go.mod of a new project, with this library.
func moduleOfProject() string {
	template := string(must(os.ReadFile("../template/go.mod.template")))
	return strings.Replace(template, "./third_party/outrigger", fmt.Sprintf("%q", must(filepath.Abs(".."))), 1)
}

func TestACallOfAnotherModuleThatTakesAContextIsIO(t *testing.T) {
	servePayments(t)
	project := t.TempDir()
	is(t, os.CopyFS(project, os.DirFS("testdata/checkout")), nil)
	is(t, os.WriteFile(filepath.Join(project, "go.mod"), []byte(moduleOfProject()), 0o600), nil)
	get := exec.Command("go", "get", "example.com/payments@v1.0.0")
	get.Dir = project
	if output, err := get.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	reportsWhatIsWanted(t, project, must(determinism.Check(project)))
}

func TestAMistakeHasTheCallsThatLeadToIt(t *testing.T) {
	calls := map[string]determinism.Place{}
	for place, caller := range commentsIn(shop, "chain: ") {
		calls[caller] = place
	}
	mentions(t, must(checkShop()).Mistakes, fmt.Sprintf(`time.Now reads the clock: use ctx.Now
    in billing.today, called at %v
    in billing.DueDate, called at %v
    in shop.remind, called at %v
    in the workflow "invoice"`, calls["DueDate"], calls["remind"], calls["invoice"]))
}

func TestTheTemplateAndTheScenarioAppHaveNoMistake(t *testing.T) {
	outriggertest.CheckWorkflows(t)
	equal(t, must(determinism.Check(must(os.Getwd()))).Functions > 0, true)
}

const (
	testsOfProject = `package app
import ("testing"; "outrigger.dev/outrigger.git/clients/go/outriggertest")
func TestFirst(t *testing.T) { outriggertest.Start(t, outriggertest.Options{}) }
func TestSecond(t *testing.T) { outriggertest.Start(t, outriggertest.Options{}) }
func TestExplicit(t *testing.T) { outriggertest.CheckWorkflows(t) }
`
	workflowOfProject = `package flows
import ("time"; "outrigger.dev/outrigger.git/clients/go/workflow")
func Stamp(*workflow.Context) time.Time { return %s }
`
)

func TestTheTestsOfAProjectMakeTheCheck(t *testing.T) {
	project := t.TempDir()
	write := func(name, content string) {
		is(t, os.MkdirAll(filepath.Dir(filepath.Join(project, name)), 0o700), nil)
		is(t, os.WriteFile(filepath.Join(project, name), []byte(content), 0o600), nil)
	}
	write("go.mod", moduleOfProject())
	write("app/app_test.go", testsOfProject)
	build := exec.Command("go", "test", "-vet=off", "-c", "-o", "app.test", "./app")
	build.Dir = project
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	expect := func(outputs ...string) {
		t.Helper()
		tests := exec.Command(filepath.Join(project, "app.test"), "-test.v")
		tests.Dir = filepath.Join(project, "app")
		// The output says which tests have failed.
		output, _ := tests.CombinedOutput()
		for _, want := range outputs {
			mentions(t, string(output), want)
		}
	}

	write("unrelated/broken.go", `package unrelated; import _ "example.com/my-app/missing"; var _ int = ""`)
	expect("PASS: TestFirst", "PASS: TestExplicit", "no workflow code")

	write("flows/flows.go", fmt.Sprintf(workflowOfProject, "time.Now()"))
	expect("FAIL: TestFirst", "PASS: TestSecond", "FAIL: TestExplicit", "../flows/flows.go:3: time.Now reads the clock")

	write("flows/flows.go", fmt.Sprintf(workflowOfProject, "tomorrow"))
	expect("PASS: TestFirst", "FAIL: TestExplicit", "undefined: tomorrow")
}
