// Loads the user's packages from their source, and all others from the compiler's export data.

package determinism

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"outrigger.dev/outrigger.git/clients/go/workflow"
)

var (
	workflowPath = reflect.TypeFor[workflow.Context]().PkgPath()
	libraryPath  = path.Dir(workflowPath)
)

// listed is a package as `go list` describes it.
type listed struct {
	ImportPath string
	Dir        string
	Export     string
	GoFiles    []string
	CgoFiles   []string
	Imports    []string
	Module     *struct {
		Main    bool
		Replace *struct{ Version string }
	}
}

const listedFields = "-json=ImportPath,Dir,Export,GoFiles,CgoFiles,Imports,Module"

// isOwn is true for a package of the module, of its workspace, or of a module that it takes from a folder.
func (l listed) isOwn() bool {
	if l.Module == nil {
		return false
	}
	for _, part := range []string{"workflow", "outrigger", "outriggertest", "internal"} {
		if isWithin(l.ImportPath, libraryPath+"/"+part) {
			return false
		}
	}
	return l.Module.Main || l.Module.Replace != nil && l.Module.Replace.Version == ""
}

func isWithin(importPath, parent string) bool {
	return importPath == parent || strings.HasPrefix(importPath, parent+"/")
}

// ModuleRoot returns the nearest folder with a go.mod, from an absolute folder upwards.
func ModuleRoot(folder string) (string, error) {
	for root := folder; ; root = filepath.Dir(root) {
		if _, err := os.Stat(filepath.Join(root, "go.mod")); err == nil {
			return root, nil
		}
		if filepath.Dir(root) == root {
			return "", fmt.Errorf("there is no go.mod in or above %s", folder)
		}
	}
}

func load(folder string) (*program, error) {
	root, err := ModuleRoot(folder)
	if err != nil {
		return nil, err
	}
	loaded := newProgram()
	users, err := usersOfWorkflows(root)
	if err != nil || len(users) == 0 {
		return loaded, err
	}
	packages, err := list(root, nil, append([]string{"-export"}, users...))
	if err != nil {
		return nil, err
	}

	exports := map[string]string{}
	for _, one := range packages {
		exports[one.ImportPath] = one.Export
	}
	compiled := importer.ForCompiler(loaded.fileSet, "gc", func(importPath string) (io.ReadCloser, error) {
		return os.Open(exports[importPath])
	})
	for _, one := range packages {
		if !one.isOwn() {
			continue
		}
		if err := loaded.read(one, ownFirst{loaded.packages, compiled}); err != nil {
			return nil, err
		}
	}
	return loaded, nil
}

// usersOfWorkflows returns the own packages that import the package workflow, also through each other.
// It compiles and downloads nothing, so a module without workflows hardly pays for the check.
func usersOfWorkflows(root string) ([]string, error) {
	packages, err := list(root, []string{"GOPROXY=off"}, []string{"-e", "./..."})
	if err != nil {
		return nil, err
	}
	var users []string
	isUser := map[string]bool{workflowPath: true}
	for _, one := range packages {
		if one.isOwn() && slices.ContainsFunc(one.Imports, func(imported string) bool { return isUser[imported] }) {
			isUser[one.ImportPath] = true
			users = append(users, one.ImportPath)
		}
	}
	return users, nil
}

// list returns packages with all their dependencies. Each comes after those that it imports.
func list(root string, environment, arguments []string) ([]listed, error) {
	var complaints bytes.Buffer
	command := exec.Command("go", append([]string{"list", "-deps", listedFields}, arguments...)...)
	command.Dir = root
	command.Env = append(command.Environ(), environment...)
	command.Stderr = &complaints
	output, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w\n%s", err, bytes.TrimSpace(complaints.Bytes()))
	}

	var packages []listed
	for decoder := json.NewDecoder(bytes.NewReader(output)); decoder.More(); {
		var one listed
		if err := decoder.Decode(&one); err != nil {
			return nil, fmt.Errorf("the output of go list: %w", err)
		}
		packages = append(packages, one)
	}
	return packages, nil
}

// ownFirst imports an own package as it was read, so that a call leads to the function's source.
type ownFirst struct {
	own      map[string]*types.Package
	compiled types.Importer
}

func (o ownFirst) Import(importPath string) (*types.Package, error) {
	if found := o.own[importPath]; found != nil {
		return found, nil
	}
	return o.compiled.Import(importPath)
}

func (p *program) read(one listed, imports types.Importer) error {
	var files []*ast.File
	for _, name := range slices.Concat(one.GoFiles, one.CgoFiles) {
		name = filepath.Join(one.Dir, name)
		source, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		file, err := parser.ParseFile(p.fileSet, name, source, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		p.addMarkers(file, source)
		files = append(files, file)
	}

	for _, imported := range one.Imports {
		if imported == "C" {
			continue
		}
		if _, err := imports.Import(imported); err != nil {
			return fmt.Errorf("the import of %s by %s: %w", imported, one.ImportPath, err)
		}
	}
	// The package has compiled, and its imports are readable. So an error now means only that a type is
	// unknown, as those of C are. The rest can still be checked.
	config := types.Config{Importer: imports, FakeImportC: true, Error: func(error) {}}
	p.packages[one.ImportPath], _ = config.Check(one.ImportPath, p.fileSet, files, p.info)

	for _, file := range files {
		p.addFunctions(file)
	}
	return nil
}
